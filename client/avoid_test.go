package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAnUnreachableNodeIsAskedLast(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		gone := virtual.Addr(t)
		var dials atomic.Int64
		b := serveBad(t, say(201, grant))
		transport := &http.Transport{DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == gone {
				dials.Add(1)
				<-t.Context().Done() // a quick refusal would keep the shortest pause
			}
			return virtual.DialContext(ctx, network, addr)
		}}
		c := dial(t, []string{"http://" + gone, b.URL}, func(cfg *client.Config) {
			cfg.HTTPClient, cfg.NodeTimeout = &http.Client{Transport: transport}, 300*time.Millisecond
		})
		now := time.Now()
		c.SetClock(func() time.Time { return now })
		ask := func(times int) int64 {
			t.Helper()
			for range times {
				if _, err := c.Claim(patient(t), "k", client.ClaimOptions{}); err != nil {
					t.Fatal(err)
				}
			}
			return dials.Load()
		}
		if n := ask(10); n != 1 {
			t.Errorf("it was dialled %d times", n)
		}
		now = now.Add(client.AvoidFor)
		if n := ask(10); n != 2 {
			t.Errorf("after a while, it was dialled %d times in all", n)
		}
		now = now.Add(client.AvoidFor)
		if n := ask(10); n != 2 {
			t.Errorf("after as long again, it was dialled %d times in all: it is to be left out for longer each time", n)
		}
		now = now.Add(client.AvoidFor)
		if n := ask(10); n != 3 {
			t.Errorf("after twice as long, it was dialled %d times in all", n)
		}
	})
}

// TestABurstOfFailuresIsOneOutage has many calls fail at once. The node is tried again after the
// shortest pause.
func TestABurstOfFailuresIsOneOutage(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var down atomic.Bool
		var asked atomic.Int64
		bad := serveBad(t, func(w http.ResponseWriter, r *http.Request) {
			asked.Add(1)
			for ; down.Load() && t.Context().Err() == nil; time.Sleep(time.Millisecond) {
				if asked.Load() >= 20 {
					panic(http.ErrAbortHandler)
				}
			}
			say(201, grant)(w, r)
		})
		c := dial(t, []string{bad.URL, serveBad(t, say(201, grant)).URL})
		now := time.Now()
		c.SetClock(func() time.Time { return now })
		claims := func(n int) {
			var all sync.WaitGroup
			for range n {
				all.Go(func() {
					if _, err := c.Claim(patient(t), "k", client.ClaimOptions{}); err != nil {
						t.Error(err)
					}
				})
			}
			all.Wait()
		}
		down.Store(true)
		claims(40) // half of them begin at the bad node
		down.Store(false)
		now = now.Add(client.AvoidFor)
		asked.Store(0)
		if claims(2); asked.Load() == 0 {
			t.Error("the node is still avoided")
		}
	})
}

// TestOneCallTriesAFrozenNodeAgain: the other calls do not wait for it.
func TestOneCallTriesAFrozenNodeAgain(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		frozen := serveBad(t, neverAnswers)
		c := dial(t, []string{frozen.URL, serveBad(t, say(201, grant)).URL}, func(cfg *client.Config) { cfg.NodeTimeout = 300 * time.Millisecond })
		now := time.Now()
		c.SetClock(func() time.Time { return now })
		claim := func() {
			if _, err := c.Claim(patient(t), "k", client.ClaimOptions{}); err != nil {
				t.Error(err)
			}
		}
		claim()
		claim() // one of the two begins at the frozen node
		now = now.Add(client.AvoidFor)
		var trial sync.WaitGroup
		trial.Go(claim)
		trial.Go(claim)
		eventually.True(t, "a call to try the node again", func() bool { return frozen.asked.Load() == 2 })
		for range 10 {
			claim()
		}
		trial.Wait()
		if n := frozen.asked.Load(); n != 2 {
			t.Errorf("the frozen node was asked %d times", n)
		}
	})
}

// TestANodeIsBackOnceItAnswers: its answer may be a refusal.
func TestANodeIsBackOnceItAnswers(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var up atomic.Bool
		b := serveBad(t, func(w http.ResponseWriter, r *http.Request) {
			if !up.Load() {
				panic(http.ErrAbortHandler)
			}
			say(422, `{"type":"urn:onced:key-reused","status":422}`)(w, r)
		})
		c := dial(t, []string{b.URL, serveBad(t, say(201, grant)).URL})
		now := time.Now()
		c.SetClock(func() time.Time { return now })
		claims := func(n int) (refused int) {
			for range n {
				if _, err := c.Claim(patient(t), "k", client.ClaimOptions{}); errors.Is(err, client.ErrKeyReused) {
					refused++
				}
			}
			return refused
		}
		claims(2) // one of them begins at the node
		up.Store(true)
		now = now.Add(client.AvoidFor)
		if n := claims(10); n != 5 {
			t.Errorf("the node answered %d of 10 calls, want every second one", n)
		}
	})
}

// TestASilentNodeIsNotWaitedForAsIfAnotherAttemptHeldTheKey runs work with default options. They
// wait up to 30 s for another attempt, and a silent node must not use up that time.
func TestASilentNodeIsNotWaitedForAsIfAnotherAttemptHeldTheKey(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		silent := serveBad(t, neverAnswers)
		c := dial(t, []string{nodeOf(t), silent.URL}, func(cfg *client.Config) { cfg.NodeTimeout = 200 * time.Millisecond })
		began := time.Now()
		for i := range 2 { // one of them begins at the silent node
			if err := c.Do(patient(t), fmt.Sprint("silent-", i), func(context.Context, client.Claim) error { return nil }); err != nil {
				t.Error(err)
			}
		}
		if took := time.Since(began); silent.asked.Load() == 0 || took > 20*time.Second {
			t.Errorf("it took %v, and the silent node was asked %d times", took, silent.asked.Load())
		}
	})
}
