//go:build linux

package fault

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/tools/internal/wait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// lab is a cluster under light load, so that faults have something to interrupt.
type lab struct {
	*testing.T
	*Cluster
	begun time.Time
}

func startLab(t *testing.T, tls bool) *lab {
	t.Helper()
	bin, err := process.Onced()
	if err != nil {
		t.Fatal(err)
	}
	c, err := New(t.Context(), Options{Binary: bin, Dir: t.TempDir(), Loopback: true, TLS: tls})
	if err != nil {
		t.Fatal(err)
	}
	l := &lab{T: t, Cluster: c, begun: time.Now()}
	t.Cleanup(l.cleanUp)
	if err := c.Start(t.Context(), ShortLog...); err != nil {
		t.Fatal(err)
	}
	load, stop := context.WithCancel(t.Context())
	var loading sync.WaitGroup
	for i, m := range c.Nodes {
		loading.Go(func() {
			for n := 0; load.Err() == nil; n++ {
				ctx, cancel := context.WithTimeout(load, requestTimeout)
				request := fmt.Sprintf(`{"idempotencyKey":"load-%d-%d","data":%d}`, i, n, n)
				_, err := m.Call(ctx, http.MethodPost, "/create", request)
				cancel()
				if err != nil {
					_ = wait.For(load, pollEvery)
				}
			}
		})
	}
	t.Cleanup(func() {
		stop()
		loading.Wait()
	})
	return l
}

func (l *lab) cleanUp() {
	if err := l.Stop(context.WithoutCancel(l.Context())); err != nil {
		l.Error(err)
	}
	if l.Failed() {
		for _, m := range l.Nodes {
			said, err := m.Said(max(0, m.LogSize()-5000))
			l.Logf("%s said, at the end (%v):\n%s", m.Name(), err, said)
		}
	}
}

// bites injects faults and fails the test unless they had an effect and were healed.
func (l *lab) bites(kinds string) {
	l.Helper()
	step := Step{Kinds: strings.Split(kinds, "+"), Seed: 7, Hold: 1500 * time.Millisecond}
	e := l.Inject(l.Context(), l.begun, step)
	l.Logf("%s on %v from %v to %v: %s", e.Kind, e.Nodes, e.Begin.Round(time.Millisecond), e.End.Round(time.Millisecond), e.Evidence)
	if e.Err != nil || e.Evidence == "" || len(e.Nodes) == 0 || e.End <= e.Begin || e.Kind != kinds {
		l.Errorf("%s: %+v", kinds, e)
	}
	l.works()
}

// works fails the test unless every node accepts a request.
func (l *lab) works() {
	l.Helper()
	for _, m := range l.Nodes {
		key := fmt.Sprintf("%s-%d", m.Name(), time.Since(l.begun))
		ctx, cancel := context.WithTimeout(l.Context(), readyWithin)
		defer cancel()
		if _, err := m.Call(ctx, http.MethodPost, "/create", fmt.Sprintf(`{"idempotencyKey":%q,"data":1}`, key)); err != nil {
			l.Errorf("%s: %v", m.Name(), err)
		}
	}
}

func TestWithoutHostsAndDisksTheFaultsOfProcessesAreLeft(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
	l := startLab(t, false)
	kinds := l.Cluster.Kinds()
	if !slices.Contains(kinds, "pause-leader") || slices.Contains(kinds, "loss") || slices.Contains(kinds, "disk-full") {
		t.Errorf("the faults are %q", kinds)
	}
	for _, k := range []string{"pause-leader", "transfer-leader", "snapshot-kill"} {
		l.bites(k)
	}
	if e := l.Inject(t.Context(), l.begun, Step{Kinds: []string{"loss"}}); e.Err == nil || e.Evidence != "" {
		t.Errorf("there are no links, and %+v", e)
	}
}

func TestAFaultThatIsBrokenOffHealsAtOnce(t *testing.T) {
	l := startLab(t, false)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan Event, 1)
	go func() {
		done <- l.Inject(ctx, l.begun, Step{Kinds: []string{"pause-follower"}, Hold: time.Hour})
	}()
	eventually.True(t, "a node to be paused", func() bool { return slices.ContainsFunc(l.Nodes, (*Node).Paused) })
	cancel()
	if e := <-done; e.Err == nil || e.Evidence != "" {
		t.Errorf("it was broken off, and %+v", e)
	}
	l.works()
}

// Nodes ignore the dates in each other's certificates, so a wrong clock does not cut one
// off.
func TestANodeWhoseClockIsAYearOffSpeaksTLSWithTheOthers(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
	l := startLab(t, true)
	reign := l.Leadership(t.Context())
	wrong := l.Nodes[slices.IndexFunc(l.Nodes, func(m *Node) bool { return m != reign.Leader })]
	if err := wrong.SetClock(365 * 24 * time.Hour); err != nil {
		t.Fatal(err)
	}
	for _, m := range l.others(wrong) { // so that all connections are new
		if err := errors.Join(m.Kill(t.Context()), m.Start()); err != nil {
			t.Fatal(err)
		}
		if err := l.awaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	l.works()
}
