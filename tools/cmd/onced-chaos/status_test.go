package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/chaos/load"
	"github.com/onced/onced/tools/internal/wait"
)

func TestAPausedNodeDoesNotDelayTheRecordOfTheNextLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const elected = 510 * time.Millisecond
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		ask := func(ctx context.Context, n load.Node) clusterStatus {
			switch {
			case n.ID == "n1":
				_ = wait.For(ctx, watchTimeout)
				return clusterStatus{}
			case time.Since(began) < elected:
				return clusterStatus{"n1", 1}
			}
			return clusterStatus{"n2.1", 2}
		}
		var got []history.Leader
		watchLeaders(ctx, []load.Node{{ID: "n1"}, {ID: "n2"}}, ask,
			func(l *history.Leader) { got = append(got, *l) }, func() history.Nano { return history.Span(time.Since(began)) })
		if len(got) != 2 || got[1].Node != "n2" || got[1].At > history.Span(elected+watchEvery) {
			t.Errorf("the leaders are %v, want n1, and n2 soon after %v", got, elected)
		}
	})
}
