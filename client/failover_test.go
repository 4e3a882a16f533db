package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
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
		frozen := serveBad(t, neverResponds)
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

// TestANodeIsBackOnceItResponds: its response may be a refusal.
func TestANodeIsBackOnceItResponds(t *testing.T) {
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
			t.Errorf("the node responded with %d of 10 calls, want every second one", n)
		}
	})
}

// TestASilentNodeIsNotWaitedForAsIfAnotherAttemptHeldTheKey runs work with default options. They
// wait up to 30 s for another attempt, and a silent node must not use up that time.
func TestASilentNodeIsNotWaitedForAsIfAnotherAttemptHeldTheKey(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		silent := serveBad(t, neverResponds)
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

// behavior is what a request to one address gets. It is also a user's transport.
type behavior func(*http.Request) (*http.Response, error)

func (b behavior) RoundTrip(r *http.Request) (*http.Response, error) { return b(r) }

// after delays b.
func (b behavior) after(d time.Duration) behavior {
	return func(r *http.Request) (*http.Response, error) {
		if !holder.Sleep(r.Context(), d) {
			return nil, r.Context().Err()
		}
		return b(r)
	}
}

// except gives one path another behavior.
func (b behavior) except(path string, other behavior) behavior {
	return func(r *http.Request) (*http.Response, error) {
		if r.URL.Path == path {
			return other(r)
		}
		return b(r)
	}
}

func responding(status int, body string, headers ...string) behavior {
	return func(r *http.Request) (*http.Response, error) {
		w := httptest.NewRecorder()
		say(status, body, headers...)(w, r)
		return w.Result(), nil
	}
}

func failingWith(err error) behavior {
	return func(*http.Request) (*http.Response, error) { return nil, err }
}

const unavailableBody = `{"type":"urn:onced:unavailable","status":503,"retryable":true}`

var (
	workingNode     = responding(204, "")
	killedNode      = failingWith(syscall.ECONNREFUSED)
	hungNode        = workingNode.after(time.Hour)
	partitionedNode = responding(503, unavailableBody, protocol.CutOffHeader+": true").after(time.Second).except("/livez", workingNode)
)

// trio is a client of three addresses, for a test in virtual time.
type trio struct {
	*client.Client
	behaviors atomic.Pointer[[3]behavior]
	reached   [3]atomic.Int64 // by deletes
}

func newTrio(t *testing.T, behaviors ...behavior) *trio {
	c := new(trio)
	c.become(behaviors...)
	c.Client = dial(t, []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"}, func(cfg *client.Config) {
		cfg.HTTPClient = &http.Client{Transport: behavior(func(r *http.Request) (*http.Response, error) {
			i := r.URL.Port()[0] - '1'
			if r.Method == http.MethodDelete {
				c.reached[i].Add(1)
			}
			return c.behaviors.Load()[i](r)
		})}
	})
	c.BeginAtFirstNode()
	t.Cleanup(func() { time.Sleep(time.Minute) }) // a check for a hang may outlast a short deadline
	return c
}

func (c *trio) become(behaviors ...behavior) { c.behaviors.Store((*[3]behavior)(behaviors)) }

// deletes makes n calls, with 100 ms between them. It returns how many failed, and how many reached each address.
func (c *trio) deletes(n int, deadline time.Duration) (failed int64, reached [3]int64) {
	for range n {
		ctx, cancel := context.WithTimeout(context.Background(), deadline)
		if c.DeleteResource(ctx, "r") != nil {
			failed++
		}
		cancel()
		time.Sleep(100 * time.Millisecond)
	}
	for i := range reached {
		reached[i] = c.reached[i].Swap(0)
	}
	return failed, reached
}

// In a minute, calls test a hung or partitioned node after about 0, 5, 15 and 35 s, and a killed one every 5 s.
func TestOnlyACallThatTestsABadNodeFails(t *testing.T) {
	t.Parallel()
	for _, deadline := range []time.Duration{150 * time.Millisecond, 500 * time.Millisecond, 2 * time.Second} {
		for name, tc := range map[string]struct {
			node      behavior
			tests     int64
			noticedIn time.Duration
		}{
			"killed":       {killedNode, 12, 0},
			"hung":         {hungNode, 4, 600 * time.Millisecond},
			"partitioned":  {partitionedNode, 4, time.Second},
			"fails slowly": {failingWith(io.EOF).after(80 * time.Millisecond), 12, 80 * time.Millisecond},
		} {
			synctest.Test(t, func(t *testing.T) {
				failed, reached := newTrio(t, tc.node, workingNode, workingNode).deletes(600, deadline)
				if reached[0] > tc.tests || failed > reached[0] || failed > 0 && deadline > tc.noticedIn {
					t.Errorf("%s, with %v: %d calls failed, and the nodes got %v", name, deadline, failed, reached)
				}
			})
		}
	}
}

func TestCallsSpreadAgainAfterAllNodesWereLate(t *testing.T) {
	t.Parallel()
	const deadline = 150 * time.Millisecond // too short to recognise a hang, after which a node keeps its pause
	slow := workingNode.after(2*deadline).except("/livez", workingNode)
	for name, during := range map[string][]behavior{
		"a slow cluster":      {slow, slow, slow},
		"all are partitioned": {partitionedNode, partitionedNode, partitionedNode},
		"two hang":            {hungNode, hungNode, partitionedNode},
		"two are killed":      {killedNode, killedNode, partitionedNode},
		"a proxy has no node": {hungNode, responding(502, ""), partitionedNode},
	} {
		for _, callers := range []int{1, 4} {
			recovered := func(t *testing.T, first behavior) *trio {
				c := newTrio(t, during...)
				var all sync.WaitGroup
				for range callers {
					all.Go(func() { c.deletes(480, deadline) }) // 2 minutes
					time.Sleep(70 * time.Millisecond)
				}
				all.Wait()
				c.become(first, workingNode, workingNode)
				return c
			}
			t.Run(fmt.Sprint(name, ", callers: ", callers), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := recovered(t, workingNode)
					time.Sleep(client.AvoidFor)
					if _, reached := c.deletes(30, deadline); reached != [3]int64{10, 10, 10} {
						t.Errorf("the nodes got %v calls", reached)
					}
				})
				synctest.Test(t, func(t *testing.T) {
					if failed, _ := recovered(t, hungNode).deletes(100, deadline); failed > 3 {
						t.Errorf("with one node still hung, %d of 100 calls failed", failed)
					}
				})
			})
		}
	}
}

func TestLateNodesArePreferredToOneThatIsKnownToBeBad(t *testing.T) {
	t.Parallel()
	for name, node := range map[string]behavior{"hung": hungNode, "partitioned": partitionedNode} {
		synctest.Test(t, func(t *testing.T) {
			slow := workingNode.after(180 * time.Millisecond)
			c := newTrio(t, node, slow, slow)
			c.deletes(1, 150*time.Millisecond) // so far, it is only late
			time.Sleep(client.AvoidFor)
			c.deletes(3, time.Minute) // its next pause is 10 s
			if _, reached := c.deletes(30, 150*time.Millisecond); reached[0] > 0 {
				t.Errorf("the %s node got %d calls", name, reached[0])
			}
		})
	}
}

func TestOfLateNodesTheLastToRespondComesFirst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const deadline = 150 * time.Millisecond
		c := newTrio(t, partitionedNode, workingNode, workingNode)
		c.deletes(3, deadline)
		slow := workingNode.after(2 * deadline)
		c.become(partitionedNode, slow, slow)
		c.deletes(2, deadline)
		c.become(partitionedNode, workingNode, workingNode)
		if failed, _ := c.deletes(10, deadline); failed > 0 {
			t.Errorf("%d calls failed", failed)
		}
	})
}

func TestANodeIsNotBlamedForItsCaller(t *testing.T) {
	t.Parallel()
	slow := hungNode.except("/livez", workingNode)
	for name, call := range map[string]func(*trio){
		"a cancellation": func(c *trio) {
			ctx, cancel := context.WithCancel(context.Background())
			time.AfterFunc(150*time.Millisecond, cancel)
			_ = c.DeleteResource(ctx, "r")
		},
		"hardly any time": func(c *trio) { c.deletes(1, 39*time.Millisecond) },
		"a wait": func(c *trio) {
			held := func(r *http.Request) (*http.Response, error) {
				c.become(slow, slow, slow)
				return responding(409, `{"type":"urn:onced:in-progress","status":409}`)(r)
			}
			c.become(held, held, held)
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			_, _ = c.Claim(ctx, "k", client.ClaimOptions{Wait: time.Minute})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t, slow, slow, slow)
			call(c)
			c.become(workingNode, workingNode, workingNode)
			if _, reached := c.deletes(9, time.Second); min(reached[0], reached[1], reached[2]) < 3 {
				t.Errorf("after %s, the nodes got %v calls", name, reached)
			}
		})
	}
}

// rush makes 100 calls a second with a deadline of 150 ms, and returns how many failed. They take turns among the ids.
func (c *trio) rush(length time.Duration, ids ...string) int64 {
	var all sync.WaitGroup
	var failed atomic.Int64
	for i := range int(length / (10 * time.Millisecond)) {
		all.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 150*time.Millisecond+tieBreak)
			defer cancel()
			if c.DeleteResource(ctx, ids[i%len(ids)]) != nil {
				failed.Add(1)
			}
		})
		time.Sleep(10 * time.Millisecond)
	}
	all.Wait()
	return failed.Load()
}

// onlyWrites lets the calls for the id "read" wait.
var onlyWrites = workingNode.except("/resources/read", hungNode)

func TestANodeThatOnlyWritesDoesNotShutOutTwoThatHaveRecovered(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, hungNode, hungNode, workingNode)
		c.deletes(900, 150*time.Millisecond) // the last test was after about 75 s, and the next is due after 155 s
		c.become(workingNode, workingNode, onlyWrites)
		c.rush(12*time.Second, "read", "write")
		if failed := c.rush(3*time.Second, "read", "write"); failed > 30 {
			t.Errorf("%d of 300 calls failed", failed)
		}
	})
}

func TestANodeThatHasRecoveredIsNotAvoidedForOneSlowCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, onlyWrites, workingNode, workingNode)
		c.rush(2*time.Second, "read", "write")
		time.Sleep(2 * time.Minute)
		c.deletes(3, time.Second)
		c.BeginAtFirstNode()
		c.rush(300*time.Millisecond, append([]string{"read"}, slices.Repeat([]string{"write"}, 29)...)...)
		c.deletes(0, 0)
		if _, reached := c.deletes(9, time.Second); reached != [3]int64{3, 3, 3} {
			t.Errorf("the nodes got %v calls", reached)
		}
	})
}

// Each response would let further patient calls in, whose responses would end the next back-off.
func TestAResponseFromBeforeItsBackOffDoesNotBringBackASlowNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, onlyWrites.except("/resources/patient", workingNode.after(3*time.Second)), workingNode, workingNode)
		var patient sync.WaitGroup
		patient.Go(func() { _ = c.DeleteResource(t.Context(), "patient") })
		synctest.Wait()
		c.rush(2*time.Second, "read", "write")
		patient.Wait()
		if failed := c.rush(time.Second, "read", "write"); failed > 0 {
			t.Errorf("%d calls failed", failed)
		}
	})
}

// Each node is 75% busy. If one got all calls for the length of a deadline, its queue would make it late again.
func TestBusyNodesRecoverFromAStall(t *testing.T) {
	t.Parallel()
	for stall := 500 * time.Millisecond; stall <= time.Second; stall += 100 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			queues, resumes := &standIn{freeAt: make([]time.Time, 3)}, time.Now().Add(stall)
			busy := behavior(func(r *http.Request) (*http.Response, error) {
				takes := queues.enqueue(int(r.URL.Port()[0]-'1'), 22500*time.Microsecond+2*tieBreak)
				return workingNode.after(max(0, time.Until(resumes)) + takes)(r)
			}).except("/livez", workingNode)
			c := newTrio(t, busy, busy, busy)
			if failed, during := c.rush(10*time.Second, "r"), int64(stall/(10*time.Millisecond)); failed > during {
				t.Errorf("%d calls failed, and only %d began during the stall of %v", failed, during, stall)
			}
		})
	}
}

// A client makes one call a second, while one of its two nodes goes through phases. If that node hangs
// from the start, calls try it after about 0, 5, 15, 35, 75, 155 and 315 s.
func TestOnlyANodeThatIsDownKeepsAShortPause(t *testing.T) {
	t.Parallel()
	type phase struct {
		seconds       int
		calls, readyz http.HandlerFunc // nil: the port is closed
		least, most   int64            // of the calls that reach the node
	}
	works, ready, unready := say(201, grant), say(200, ""), say(503, `{"type":"urn:onced:unavailable","status":503}`)
	closes := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	closesLate := func(w http.ResponseWriter, r *http.Request) { time.Sleep(120 * time.Millisecond); closes(w, r) }
	refuses, hangs := phase{seconds: 200}, phase{200, neverResponds, neverResponds, 6, 6}
	used, avoided := phase{10, works, ready, 2, 6}, phase{10, works, ready, 0, 0}
	for name, phases := range map[string][]phase{
		"refuses":                  {refuses, used},
		"refuses, and then loads":  {refuses, {60, works, unready, 0, 0}, used},
		"its proxy drops /readyz":  {refuses, {10, works, closes, 2, 6}},
		"its proxy sends a 503":    {refuses, {10, works, say(503, ""), 2, 6}},
		"refuses, and then hangs":  {refuses, {200, neverResponds, neverResponds, 4, 4}, avoided},
		"hangs, and restarts":      {hangs, {seconds: 5}, avoided},
		"hangs, and then refuses":  {hangs, refuses, used},
		"behind a TCP proxy":       {{200, closes, closes, 30, 40}, used},
		"its proxy fails slowly":   {{200, closesLate, closesLate, 6, 6}, avoided},
		"its proxy hides /readyz":  {refuses, {10, works, http.NotFound, 2, 6}},
		"hangs":                    {hangs, avoided},
		"hangs after a restart":    {refuses, used, hangs, avoided},
		"is ready, but calls hang": {{200, neverResponds, ready, 6, 6}, avoided},
		"is partitioned":           {{200, say(503, "", protocol.CutOffHeader+": true"), unready, 6, 6}, avoided},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			var current atomic.Pointer[phase]
			var reached atomic.Int64
			node := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodGet {
					current.Load().readyz(w, r)
					return
				}
				reached.Add(1)
				_, _ = io.Copy(io.Discard, r.Body)
				current.Load().calls(w, r)
			})
			addr := virtual.Addr(t)
			c := dial(t, []string{addr, serveBad(t, works).URL}, func(cfg *client.Config) { cfg.NodeTimeout = 300 * time.Millisecond })
			server := new(http.Server)
			defer func() { server.Close() }()
			for i, p := range phases {
				current.Store(&p)
				if p.calls == nil {
					server.Close()
				} else if i == 0 || phases[i-1].calls == nil {
					port, err := virtual.Listen(addr)
					if err != nil {
						t.Fatal(err)
					}
					server = &http.Server{Handler: node}
					go server.Serve(port)
				}
				for range p.seconds {
					if _, err := c.Claim(t.Context(), "k", client.ClaimOptions{}); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Second)
				}
				if n := reached.Swap(0); n < p.least || n > p.most {
					t.Errorf("in phase %d, the node got %d calls, want %d to %d", i+1, n, p.least, p.most)
				}
			}
		})
	}
}

// restartingHost is a user's transport, which reads every body. Its port 1 refuses calls until up is set.
type restartingHost struct{ up, used atomic.Bool }

func (h *restartingHost) RoundTrip(r *http.Request) (*http.Response, error) {
	_, _ = io.ReadAll(r.Body)
	if r.URL.Port() == "1" && !h.up.Load() {
		return nil, errors.New("connection refused")
	}
	if r.URL.Port() == "1" && r.Method == http.MethodDelete {
		h.used.Store(true)
	}
	return &http.Response{StatusCode: http.StatusNoContent, Body: http.NoBody}, nil
}

func TestARestartIsNoticedAfterRareCalls(t *testing.T) {
	t.Parallel()
	for minutes := range 12 {
		synctest.Test(t, func(t *testing.T) {
			host := new(restartingHost)
			c, err := client.New(client.Config{Nodes: []string{"127.0.0.1:1", "127.0.0.1:2"}, HTTPClient: &http.Client{Transport: host}})
			if err != nil {
				t.Fatal(err)
			}
			call := func(times int, every time.Duration) {
				for range times {
					time.Sleep(every)
					if err := c.DeleteResource(t.Context(), "r"); err != nil {
						t.Fatal(err)
					}
					synctest.Wait()
				}
			}
			call(minutes, time.Minute)
			host.up.Store(true)
			call(10, time.Second)
			if !host.used.Load() {
				t.Errorf("after %d minutes down, the node got no call for 10 s", minutes)
			}
		})
	}
}

// After a proxy's 404, each other node gets one try. A check of /readyz must not use it up.
func TestANodeThatLoadsGetsACallsLastTry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		notFound := responding(404, "")
		c := newTrio(t, notFound, notFound, killedNode)
		c.deletes(1, time.Second)
		c.become(notFound, notFound, workingNode.except("/readyz", responding(503, unavailableBody)))
		time.Sleep(client.AvoidFor)
		c.BeginAtFirstNode()
		if failed, _ := c.deletes(1, time.Second); failed > 0 {
			t.Error("the call failed")
		}
	})
}

func TestANodeThatLoadsIsPreferredToNodesThatHang(t *testing.T) {
	t.Parallel()
	for _, deadline := range []time.Duration{100 * time.Millisecond, 150 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t, killedNode, workingNode, workingNode)
			c.deletes(3, deadline)
			c.become(workingNode.except("/readyz", responding(503, unavailableBody)), hungNode, hungNode)
			c.deletes(50, deadline)                                      // until the first node's pause is over
			if failed, reached := c.deletes(100, deadline); failed > 4 { // each hung node is tested at most twice
				t.Errorf("with %v, %d calls failed, and the nodes got %v", deadline, failed, reached)
			}
		})
	}
}

// A call has time for one refusal and its own request, but not for a second refusal.
func TestACallWaitsOnlyOnceAtAClosedPort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		refuses := failingWith(&net.OpError{Op: "dial", Err: errors.New("refused")}).after(25 * time.Millisecond)
		slow := workingNode.after(110 * time.Millisecond)
		if failed, _ := newTrio(t, refuses, slow, slow).deletes(100, 150*time.Millisecond); failed > 0 {
			t.Errorf("%d calls failed", failed)
		}
	})
}

// A user's mock simulates an outage. It expects only the call's own requests, with the caller's context.
// A later call may also ask for /readyz.
func TestAStrictMockSeesOnlyTheCallersRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type expectedPaths struct{}
		strict := func(r *http.Request) (*http.Response, error) {
			if paths, _ := r.Context().Value(expectedPaths{}).(string); !strings.Contains(paths, r.URL.Path) {
				t.Errorf("unexpected request: %s %s", r.Method, r.URL)
			}
			return killedNode(r)
		}
		c := newTrio(t, strict, strict, strict)
		for _, paths := range []string{"/create", "/create /readyz"} {
			ctx := context.WithValue(t.Context(), expectedPaths{}, paths)
			if _, err := c.CreateResource(ctx, 1, client.CreateOptions{}); !errors.Is(err, client.ErrUnavailable) {
				t.Errorf("got %v, want ErrUnavailable", err)
			}
			time.Sleep(time.Minute)
		}
	})
}

// This test is not parallel, as goleak sees the goroutines of all tests.
func TestACallThatAvoidsANodeLeavesNoGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, before := newTrio(t, killedNode, workingNode, workingNode), goleak.IgnoreCurrent()
		for _, node := range []behavior{killedNode, hungNode, partitionedNode} {
			c.become(node, workingNode, workingNode)
			for range 40 {
				time.Sleep(time.Second)
				if err := c.DeleteResource(t.Context(), "r"); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				if err := goleak.Find(before); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
}
