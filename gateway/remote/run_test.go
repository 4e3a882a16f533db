package remote

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
)

func TestAKeyIsClaimedCompletedAndReplayed(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, nil)
		first := c.begin(t, "k", fsm.Code_GRANTED)
		if left := first.Record.LeaseExpiresAt - c.Now(); left <= 0 || left > 60_000 {
			t.Errorf("%d ms are left of a lease of a minute", left)
		}
		eventually.True(t, "the gateway to be ready", func() bool { return c.Ready() == nil })
		if here, there := c.Meta(), nodes[0].node.Meta(); string(here.ClusterId) != string(there.ClusterId) || here.FeatureLevel != there.FeatureLevel {
			t.Errorf("the cluster is %v, want %v", here, there)
		}
		c.begin(t, "k", fsm.Code_IN_FLIGHT)
		c.propose(t, fsm.Kind_RENEW, "k", first)
		waited := make(chan *fsm.Outcome, 1)
		go func() {
			o, _ := c.Begin(context.WithoutCancel(t.Context()), claimOf("k"), patience)
			waited <- o
		}()
		synctest.Wait()
		done := c.propose(t, fsm.Kind_COMPLETE, "k", first)
		for _, o := range []*fsm.Outcome{<-waited, c.begin(t, "k", fsm.Code_REPLAY)} {
			if body, _ := o.GetRecord().GetResponse().Plain(); o.GetCode() != fsm.Code_REPLAY || string(body) != "done" {
				t.Errorf("the replay is %v", o)
			}
		}
		if done.Record.Response == nil || done.Record.ExpiresAt == 0 {
			t.Errorf("the completion gets %v", done.Record)
		}
		c.propose(t, fsm.Kind_RELEASE, "free", c.begin(t, "free", fsm.Code_GRANTED))
		c.propose(t, fsm.Kind_FAIL, "free", c.begin(t, "free", fsm.Code_GRANTED))
		c.begin(t, "free", fsm.Code_OUTCOME_UNKNOWN)
	})
}

// TestAReplayDoesNotSetTheClock: a node that has started without a majority only knows the time of
// its last log entry.
func TestAReplayDoesNotSetTheClock(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, nil)
		c.propose(t, fsm.Kind_COMPLETE, "k", c.begin(t, "k", fsm.Code_GRANTED))
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method != http.MethodPost {
				handler.ServeHTTP(w, r)
				return
			}
			response, o := httptest.NewRecorder(), new(fsm.Outcome)
			handler.ServeHTTP(response, r)
			if err := o.UnmarshalVT(response.Body.Bytes()); err != nil {
				t.Error(err)
			}
			o.Time -= time.Hour.Milliseconds()
			body, err := o.MarshalVT()
			if err != nil {
				t.Error(err)
			}
			w.Header().Set(protocol.ClusterHeader, response.Header().Get(protocol.ClusterHeader))
			_, _ = w.Write(body)
		})
		before := c.Now()
		c.begin(t, "k", fsm.Code_REPLAY)
		if now := c.Now(); now < before {
			t.Errorf("cluster time has gone back by %d ms", before-now)
		}
	})
}

func TestAKeyWhoseOutcomeIsUnknownIsListedWithWhereItRan(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		c := connect(t, startNodes(t, 1, via, nil), nil)
		for _, key := range []string{"a", "b"} {
			o := c.begin(t, key, fsm.Code_GRANTED)
			c.propose(t, fsm.Kind_FAIL, key, o)
			c.propose(t, fsm.Kind_NOTE, key, o)
		}
		var held []fsm.Held
		eventually.True(t, "blocked keys to be listed", func() (ok bool) {
			var err error
			held, err = c.Blocked(t.Context(), fsm.Key{Namespace: "default", Key: "a"}, 10)
			if err != nil && !errors.Is(err, cluster.ErrConflict) {
				t.Fatal(err)
			}
			return err == nil
		})
		if len(held) != 1 || held[0].Key != (fsm.Key{Namespace: "default", Key: "b"}) {
			t.Fatalf("behind the first key there are %v", held)
		}
		host, _ := os.Hostname()
		if rec := held[0].Record; rec.GetOrigin().GetNode() != host || rec.GetOrigin().GetRoute() != "/charges" || rec.GetNote().GetText() != "asked" {
			t.Errorf("the record is %v", rec)
		}
	})
}

// lose runs the next claim, and loses its response.
func (m *testNode) lose() {
	m.put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
		if r.Method != http.MethodPost {
			handler.ServeHTTP(w, r)
			return
		}
		m.put(nil)
		handler.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	})
}

func TestAGrantWhoseResponseWasLostIsGivenAgain(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, nil)
		nodes[0].lose()
		o := c.begin(t, "k", fsm.Code_GRANTED)
		if !o.Repeated || o.Record.Attempt != 1 {
			t.Errorf("the second try is given %v, want the grant of the first", o)
		}
		nodes[0].lose()
		c.propose(t, fsm.Kind_COMPLETE, "k", o)
		nodes[0].lose()
		c.propose(t, fsm.Kind_RELEASE, "other", c.begin(t, "other", fsm.Code_GRANTED))
	})
}

// The lease of a grant expires before the connection breaks, so the next try finds an unknown outcome.
func TestAClaimThatExpiresOnItsWayIsNobodysOutcome(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, nil)
		c.begin(t, "first", fsm.Code_GRANTED)
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method != http.MethodPost {
				handler.ServeHTTP(w, r)
				return
			}
			nodes[0].put(nil)
			handler.ServeHTTP(httptest.NewRecorder(), r)
			eventually.True(t, "the lease to expire", func() bool { return nodes[0].record("k").GetState() == fsm.State_UNKNOWN })
			panic(http.ErrAbortHandler)
		})
		claim := claimOf("k")
		claim.Lease, claim.OnLapse = 100, fsm.OnLapse_BLOCK
		_, err := c.Begin(t.Context(), claim, 0)
		wantsUnavailable(t, err, "")
		eventually.True(t, "the claim to be taken back", func() bool { return nodes[0].record("k") == nil })
	})
}

// runThen runs the next claim, and calls giveUp instead of responding. The node does not notice that
// the gateway disconnects.
func (m *testNode) runThen(giveUp func()) {
	m.put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
		if r.Method == http.MethodPost {
			m.put(nil)
			handler.ServeHTTP(httptest.NewRecorder(), r.WithContext(context.WithoutCancel(r.Context())))
			giveUp()
			<-r.Context().Done()
			return
		}
		handler.ServeHTTP(w, r)
	})
}

func TestAClaimThatWasGivenUpIsTakenBack(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, nil)
		c.begin(t, "first", fsm.Code_GRANTED)
		ctx, giveUp := context.WithCancel(t.Context())
		defer giveUp()
		nodes[0].runThen(giveUp)
		_, err := c.Begin(ctx, claimOf("k"), 0)
		wantsUnavailable(t, err, "")
		eventually.True(t, "the claim to be taken back", func() bool { return nodes[0].record("k") == nil })
	})
}

// TestACommandEndsAtItsDeadline: the node passes every check, but never responds to the command.
func TestACommandEndsAtItsDeadline(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, func(cfg *Config) { cfg.Timeout = 100 * time.Millisecond })
		eventually.True(t, "the node to be ready", func() bool { return c.Ready() == nil })
		nodes[0].runThen(func() {})
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		_, err := c.Propose(ctx, &fsm.Command{Kind: fsm.Kind_READ, Namespace: "default", Key: "k"})
		if ctx.Err() != nil {
			t.Error("only the context of the caller has ended the command")
		}
		wantsUnavailable(t, err, "")
	})
}

// TestAClaimIsTakenBackAfterA503: a node without a majority responds with 503, and restarts before it
// could release the claim, which is committed after all.
func TestAClaimIsTakenBackAfterA503(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, func(cfg *Config) { cfg.Timeout = time.Second })
		eventually.True(t, "the node to be ready", func() bool { return c.Ready() == nil })
		claimed := false
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method != http.MethodPost {
				handler.ServeHTTP(w, r)
				return
			}
			if !claimed {
				claimed = true
				handler.ServeHTTP(httptest.NewRecorder(), r)
			}
			protocol.Unavailable.Write(w)
		})
		_, err := c.Begin(t.Context(), claimOf("k"), 0)
		wantsUnavailable(t, err, "")
		nodes[0].put(nil)
		eventually.True(t, "the claim to be taken back", func() bool { return nodes[0].record("k") == nil })
	})
}

// TestTheNextNodeWaitsForWhatIsLeft: a node dies after it has waited for a second of 10.
func TestTheNextNodeWaitsForWhatIsLeft(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, nil)
		c.propose(t, fsm.Kind_COMPLETE, "k", c.begin(t, "k", fsm.Code_GRANTED))
		var mu sync.Mutex
		var asked []string // to wait
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Header.Get("Prefer") != "" { // not the read that looks for a lost grant
				mu.Lock()
				asked = append(asked, r.Header.Get("Prefer"))
				first := len(asked) == 1
				mu.Unlock()
				if first {
					time.Sleep(1100 * time.Millisecond)
					panic(http.ErrAbortHandler)
				}
			}
			handler.ServeHTTP(w, r)
		})
		if o, err := c.Begin(t.Context(), claimOf("k"), 10*time.Second); err != nil || o.Code != fsm.Code_REPLAY {
			t.Errorf("the retry gets %v, %v", o, err)
		}
		mu.Lock()
		defer mu.Unlock()
		if len(asked) != 2 || asked[0] != "wait=10" || asked[1] != "wait=9" {
			t.Errorf("nodes were asked to %q", asked)
		}
	})
}

// TestAClaimInAFormerNamespaceIsTakenBackAtOnce: the request has a record from before an upgrade. A
// retry may run, and is given up. The time limit of the claim is longer than this test waits.
func TestAClaimInAFormerNamespaceIsTakenBackAtOnce(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, func(cfg *Config) { cfg.Timeout = 2 * eventually.Timeout })
		claim := claimOf("k")
		claim.OnLapse = fsm.OnLapse_RETRY
		o, err := c.Begin(t.Context(), claim, 0)
		if err != nil {
			t.Fatal(err)
		}
		c.propose(t, fsm.Kind_FAIL, "k", o)
		ctx, giveUp := context.WithCancel(t.Context())
		defer giveUp()
		nodes[0].runThen(giveUp)
		claim = claimOf("k")
		claim.Namespace, claim.FormerNamespace = "new", claim.Namespace
		_, err = c.Begin(ctx, claim, 0)
		wantsUnavailable(t, err, "")
		eventually.True(t, "the claim to be taken back", func() bool { return nodes[0].record("k").GetReleased() }) // the first attempt may have run
	})
}

// TestALateCopyOfAClaimIsTakenBack: the copy reaches the cluster when the request is already over.
func TestALateCopyOfAClaimIsTakenBack(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connect(t, nodes, func(cfg *Config) { cfg.Timeout = 5 * time.Second })
		late := make(chan func(), 1)
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Method != http.MethodPost {
				handler.ServeHTTP(w, r)
				return
			}
			nodes[0].put(nil)
			body, err := io.ReadAll(r.Body)
			if err != nil {
				t.Error(err)
			}
			copied := r.WithContext(context.WithoutCancel(r.Context()))
			copied.Body = io.NopCloser(bytes.NewReader(body))
			late <- func() { handler.ServeHTTP(httptest.NewRecorder(), copied) }
			panic(http.ErrAbortHandler)
		})
		c.propose(t, fsm.Kind_RELEASE, "k", c.begin(t, "k", fsm.Code_GRANTED))
		deliver := <-late
		deliver()
		if rec := nodes[0].record("k"); rec.GetState() != fsm.State_CLAIMED {
			t.Fatalf("the copy was not granted, and finds %v", rec)
		}
		eventually.True(t, "the claim to be taken back", func() bool { return nodes[0].record("k") == nil })
	})
}
