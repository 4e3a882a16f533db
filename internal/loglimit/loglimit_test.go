package loglimit

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestTheSameEventIsAllowedAgainAfterAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(time.Minute)
		for _, step := range []struct {
			wait  time.Duration
			event string
			want  bool
		}{
			{0, "a", true}, {0, "a", false}, {0, "b", true},
			{time.Minute - 1, "a", false}, {1, "a", true}, {0, "a", false}, {0, "b", true},
		} {
			time.Sleep(step.wait)
			if got := l.Allow(step.event); got != step.want {
				t.Errorf("%v: allowed is %v", step, got)
			}
		}
	})
}

func TestEventsThatAreRememberedAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(time.Minute)
		for i := range 2 * maxEvents {
			if got := l.Allow(fmt.Sprint(i)); got != (i < maxEvents) {
				t.Fatalf("event %d: allowed is %v", i, got)
			}
		}
		time.Sleep(time.Minute)
		if !l.Allow("later") || len(l.last) != 1 {
			t.Errorf("%d events are remembered after their time", len(l.last))
		}
	})
}
