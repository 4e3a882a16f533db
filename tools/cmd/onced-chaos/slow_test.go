package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyASlowStepIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		begin, stop := reportSlowSteps(&out, "starting")
		time.Sleep(slowAfter - time.Second)
		begin("checking")
		time.Sleep(2*slowAfter + time.Second)
		stop()
		time.Sleep(2 * slowAfter)
		if want := "Still checking after 15s. Is the machine busy?\nStill checking after 30s. Is the machine busy?\n"; out.String() != want {
			t.Errorf("it printed:\n%s", &out)
		}
	})
}

func TestATimeoutNamesItsLikelyCause(t *testing.T) {
	err := explainTimeout(fmt.Errorf("wait for n1 to be ready: %w", context.DeadlineExceeded))
	if !strings.HasPrefix(err.Error(), "wait for n1 to be ready: timed out. The machine may be too busy") {
		t.Error(err)
	}
	if err := explainTimeout(io.EOF); err != io.EOF {
		t.Errorf("another error became %v", err)
	}
}
