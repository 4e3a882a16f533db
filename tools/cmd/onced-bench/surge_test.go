package main

import (
	"context"
	"math"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// queueingServer takes 10 ms for each request, in their order, even if the caller has left. Unless maxWait is 0, it
// refuses a request that would wait longer.
type queueingServer struct {
	maxWait time.Duration

	mu     sync.Mutex
	freeAt time.Time
}

func (s *queueingServer) create(ctx context.Context, _ int, _ uint64) (bool, time.Duration) {
	s.mu.Lock()
	wait := max(0, time.Until(s.freeAt)) + 10*time.Millisecond
	refuses := s.maxWait > 0 && wait > s.maxWait
	if !refuses {
		s.freeAt = time.Now().Add(wait)
	}
	s.mu.Unlock()
	if refuses {
		return false, 2 * time.Second
	}
	return sleepUntil(ctx, time.Now().Add(min(wait, tryTimeout))) == nil && wait < tryTimeout, 0
}

func TestASurgeShowsWhetherAServerRecovers(t *testing.T) {
	plan := surgePlan{Load: 2, Warmup: 2 * time.Second, Duration: 16 * time.Second, After: 40 * time.Second, Callers: 15000}
	measure := func(s *queueingServer) (f surgeFigures) {
		synctest.Test(t, func(t *testing.T) {
			capacity := plan.measureCapacity(t.Context(), new(queueingServer).create)
			f = plan.figures(capacity, plan.sendLoad(t.Context(), s.create, capacity))
		})
		if math.Abs(f.capacity-100) > 2 || len(f.doubts) > 0 {
			t.Errorf("%+v, want a capacity of 100, and no doubts", f)
		}
		return f
	}
	// The surge leaves 1,600 callers over, and 60 of them are served in each second after it, unless they give up first.
	if f := measure(&queueingServer{maxWait: 600 * time.Millisecond}); math.Abs(f.goodput-1) > 0.05 || !f.recovered || f.recovery < 10*time.Second || f.recovery > callerPatience+2*time.Second {
		t.Errorf("a server that refuses: %+v", f)
	}
	if f := measure(&queueingServer{}); f.goodput > 0.5 || f.recovered {
		t.Errorf("a server that queues everything: %+v", f)
	}
}

func TestACallerObeysRetryAfterAndTriesTheNextNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var nodes []int
		var last time.Time
		stored := createWithRetries(t.Context(), func(_ context.Context, node int, number uint64) (bool, time.Duration) {
			if number != 7 || time.Since(last) < 8*time.Second {
				t.Errorf("key %d is tried after %v", number, time.Since(last))
			}
			nodes, last = append(nodes, node), time.Now()
			return false, 8 * time.Second
		}, 7)
		if stored || len(nodes) != 4 || [4]int(nodes) != [4]int{1, 2, 0, 1} {
			t.Errorf("it tries the nodes %v; stored: %t", nodes, stored)
		}
	})
}

func TestTheThrottleStopsABusyProcessAndLetsItRunAgain(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs Linux")
	}
	busy := exec.CommandContext(t.Context(), "sh", "-c", "while :; do :; done")
	if err := busy.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = busy.Wait() }) // the end of the context kills it
	p := &throttled{pid: busy.Process.Pid, cores: 0.001, seenAt: time.Now()}
	for _, stopped := range []bool{true, false, true} {
		for limit := time.Now().Add(time.Minute); p.stoppedAt.IsZero() == stopped; time.Sleep(throttleEvery) {
			if err := p.step(); err != nil || time.Now().After(limit) {
				t.Fatalf("%+v, want it stopped: %t; error %v", p, stopped, err)
			}
		}
	}
}

func TestSurgeMeasuresOnced(t *testing.T) {
	t.Parallel()
	if testing.Short() || runtime.GOOS != "linux" {
		t.Skip("takes long, and needs Linux")
	}
	for _, batch := range []string{"0", "50"} {
		var out, progress strings.Builder
		err := run(t.Context(), []string{
			"surge", "--systems", "onced", "--batch", batch, "--cpu", "0.5", "--warmup", "200ms", "--duration", "400ms", "--after", "3s", "--callers", "200", "--onced", onced(t), "--dir", t.TempDir(),
		}, &out, &progress)
		if err != nil || !regexp.MustCompile(`\nonced +[1-9]\d* +\d+ % +(not in )?\d s +\d+\n`).MatchString(out.String()) {
			t.Errorf("--batch %s: error %v\n%s%s", batch, err, &progress, &out)
		}
	}
}

func TestSurgeRefusesBadFlags(t *testing.T) {
	for _, args := range [][]string{
		{"--systems", "nats"}, {"--load", "1"}, {"--load", "NaN"}, {"--cpu", "0"}, {"--after", "1s"}, {"--duration", "0s"}, {"--warmup", "1h"}, {"--callers", "0"},
		{"--batch", "10"}, {"--batch", "1001", "--systems", "onced"}, {"--etcd", "/bin/sh", "--systems", "onced"},
	} {
		var out strings.Builder
		if err := run(t.Context(), append([]string{"surge"}, args...), &out, &out); err == nil || !strings.Contains(err.Error(), args[0]) {
			t.Errorf("%q: error %v", args, err)
		}
	}
}
