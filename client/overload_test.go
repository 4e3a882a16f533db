package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func refusing(t *testing.T, retryAfter int) *bad {
	return serveBad(t, say(503, overloaded, fmt.Sprint("Retry-After: ", retryAfter)))
}

// claimWithin claims a key, and returns how long that took.
func claimWithin(t *testing.T, c *client.Client, timeout time.Duration) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	began := time.Now()
	_, err := c.Claim(ctx, "k", client.ClaimOptions{})
	return time.Since(began), err
}

func TestAnOverloadedClusterGetsOneTryPerRetryAfter(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes := []*bad{refusing(t, 5), refusing(t, 5), refusing(t, 5)}
		c := dial(t, []string{nodes[0].URL, nodes[1].URL, nodes[2].URL})
		var calls sync.WaitGroup
		for range 10 {
			calls.Go(func() {
				_, err := claimWithin(t, c, 18*time.Second)
				if e, ok := errors.AsType[*client.Error](err); !ok || !e.Is(client.ErrOverloaded) || !errors.Is(err, client.ErrUnavailable) || e.Ambiguous || e.RetryAfter != 5*time.Second {
					t.Errorf("the error is %#v", err)
				}
			})
			time.Sleep(100 * time.Millisecond)
		}
		calls.Wait()
		// Each call tries after 0, 5, 10 and 15 s. The first one also finds out that the other two nodes are overloaded.
		if n := nodes[0].asked.Load() + nodes[1].asked.Load() + nodes[2].asked.Load(); n != 10*4+2 {
			t.Errorf("10 calls made %d tries", n)
		}
	})
}

func TestARefusedCallMovesOnToANodeWithCapacity(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dial(t, []string{refusing(t, 10).URL, refusing(t, 10).URL, virtual.Addr(t), refusing(t, 10).URL, serveBad(t, say(201, grant)).URL})
		for range 10 {
			if took, err := claimWithin(t, c, time.Minute); err != nil || took > 100*time.Millisecond {
				t.Fatalf("after %v: %v", took, err)
			}
		}
	})
}

func TestRetryAfterOneSecondIsNoOverload(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		a, b := refusing(t, 1), refusing(t, 1)
		c := dial(t, []string{a.URL, b.URL})
		if _, err := claimWithin(t, c, 2900*time.Millisecond); !errors.Is(err, client.ErrOverloaded) || a.asked.Load() != 3 || b.asked.Load() != 3 {
			t.Errorf("%d and %d tries: %v", a.asked.Load(), b.asked.Load(), err)
		}
	})
}

func TestARetryAfterBeyondTheDeadline(t *testing.T) {
	virtual.Run(t, "a short burst", func(t *testing.T) {
		var refused atomic.Bool
		node := serveBad(t, func(w http.ResponseWriter, r *http.Request) {
			if refused.Swap(true) {
				say(201, grant)(w, r)
			} else {
				say(503, overloaded, "Retry-After: 12")(w, r)
			}
		})
		if took, err := claimWithin(t, dial(t, []string{node.URL}), 10*time.Second); err != nil || took < 4500*time.Millisecond || took > 9*time.Second {
			t.Errorf("after %v: %v", took, err)
		}
	})
	virtual.Run(t, "the middleware passes it on, and releases nothing", func(t *testing.T) {
		node := refusing(t, 12)
		s := serveOn(t, dial(t, []string{node.URL}), created)
		s.post("order", "a").refused(503, client.ErrOverloaded).has("Retry-After", "12")
		s.ran(0)
		if time.Sleep(2 * time.Minute); node.asked.Load() != 2 {
			t.Errorf("%d tries", node.asked.Load())
		}
	})
}

func TestRefusedCallsHoldNoSlots(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		node := serveBad(t, func(w http.ResponseWriter, r *http.Request) {
			if strings.Contains(r.URL.Path, "known") {
				say(201, grant)(w, r)
			} else {
				say(503, overloaded, "Retry-After: 10")(w, r)
			}
		})
		c := dial(t, []string{node.URL})
		c.SetSlots(1, 1)
		var calls sync.WaitGroup
		defer calls.Wait()
		for range 4 {
			calls.Go(func() { _, _ = claimWithin(t, c, 30*time.Second) })
		}
		synctest.Wait()
		began := time.Now()
		if _, err := c.Claim(t.Context(), "known", client.ClaimOptions{}); err != nil || time.Since(began) > time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

// The claim is granted unseen. Then a node that lags behind refuses its release, and no other call succeeds.
func TestTheReleaseOfALostClaimOutlastsRefusals(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		next, began := virtual.Transport(t), time.Now()
		var granted atomic.Bool
		c := dialOwn(t, func(cfg *client.Config) { cfg.Timeout = 10 * time.Second }, sendsWith(func(r *http.Request) (*http.Response, error) {
			if !granted.Swap(true) {
				if resp, err := next.RoundTrip(r); err == nil {
					resp.Body.Close()
				}
				return nil, errors.New("the response is lost")
			}
			if strings.HasSuffix(r.URL.Path, "/claim") && time.Since(began) < 35*time.Second {
				w := httptest.NewRecorder()
				say(503, overloaded, "Retry-After: 5")(w, r)
				return w.Result(), nil
			}
			return next.RoundTrip(r)
		}))
		job(t, c, "order", client.ErrOverloaded)
		time.Sleep(time.Minute)
		job(t, dialOwn(t), "order", nil)
	})
}

// narrow is a client with one slot in each lane, and a proxy between it and the test's node.
type narrow struct {
	*caller
	running sync.WaitGroup

	mu   sync.Mutex
	seen []string // the last segment of each request's path
}

// withOneSlot runs test in virtual time. The proxy delays a request by delays[its path].
func withOneSlot(t *testing.T, delays map[string]time.Duration, test func(*testing.T, *narrow)) {
	virtual.Test(t, func(t *testing.T) {
		n := new(narrow)
		proxy := inFront(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			n.mu.Lock()
			n.seen = append(n.seen, path.Base(r.URL.Path))
			n.mu.Unlock()
			time.Sleep(delays[r.URL.Path])
			next.ServeHTTP(w, r)
		})
		n.caller = &caller{t, t.Context(), dial(t, []string{proxy}, noNodeTimeout)}
		n.c.SetSlots(1, 0)
		defer n.running.Wait()
		test(t, n)
	})
}

// begin runs f in the background, and returns once it waits.
func (n *narrow) begin(f func()) {
	n.running.Go(f)
	synctest.Wait()
}

func (n *narrow) beginGet(id string) { n.begin(func() { _, _ = n.c.GetResource(n.ctx, id) }) }

func (n *narrow) beginClaim(key string) {
	n.begin(func() { _, _ = n.c.Claim(n.ctx, key, client.ClaimOptions{}) })
}

func (n *narrow) saw(want ...string) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	if !slices.Equal(n.seen, want) {
		n.t.Errorf("the requests are %q, want %q", n.seen, want)
	}
}

// workFor returns work that takes d, and fails if its claim is lost.
func workFor(d time.Duration) func(context.Context, client.Claim) error {
	return func(ctx context.Context, _ client.Claim) error {
		time.Sleep(d)
		return context.Cause(ctx)
	}
}

func TestCallsQueueInOrder(t *testing.T) {
	withOneSlot(t, map[string]time.Duration{"/resources/a": time.Second}, func(t *testing.T, n *narrow) {
		for _, id := range []string{"a", "b", "c", "d", "e"} {
			n.beginGet(id)
		}
		n.saw("a")
		n.running.Wait()
		n.saw("a", "b", "c", "d", "e")
	})
}

func TestOverdueCallsGiveUpTheirSlotsUpToALimit(t *testing.T) {
	withOneSlot(t, map[string]time.Duration{"/resources/a": 10 * time.Second}, func(t *testing.T, n *narrow) {
		n.c.SetSlots(1, 2)
		for round := range 2 { // the second finds all slots free again
			for range 5 {
				n.beginGet("a")
			}
			time.Sleep(5 * time.Second)
			n.saw(slices.Repeat([]string{"a"}, 5*round+3)...)
			n.running.Wait()
		}
	})
}

func TestACallIsOverdueAfter50Milliseconds(t *testing.T) {
	withOneSlot(t, map[string]time.Duration{"/resources/a": time.Second}, func(t *testing.T, n *narrow) {
		n.c.SetSlots(1, 1)
		n.beginGet("a")
		n.beginGet("b")
		time.Sleep(45 * time.Millisecond)
		n.saw("a")
		time.Sleep(10 * time.Millisecond)
		n.saw("a", "b")
	})
}

func TestQueuedWorkIsSentOnlyWithTimeForItsResponse(t *testing.T) {
	const ms = time.Millisecond
	withOneSlot(t, map[string]time.Duration{"/resources/400ms": 400 * ms, "/resources/4s": 4000 * ms}, func(t *testing.T, n *narrow) {
		for _, call := range []struct {
			behind  string
			timeout time.Duration
			want    error
		}{
			{"400ms", 750 * ms, client.ErrUnavailable}, {"400ms", 850 * ms, client.ErrNotFound},
			{"4s", 4950 * ms, client.ErrUnavailable}, {"4s", 5050 * ms, client.ErrNotFound},
		} {
			n.beginGet(call.behind)
			ctx, cancel := context.WithTimeout(n.ctx, call.timeout)
			if _, err := n.c.GetResource(ctx, "b"); !errors.Is(err, call.want) {
				t.Errorf("%+v: %v", call, err)
			}
			cancel()
			n.running.Wait()
		}
		n.saw("400ms", "400ms", "b", "4s", "4s", "b")
	})
}

// 50 calls of 30 ms need 1.5 s, and have 2 s.
func TestOnlyCallsOnResourcesAreSentLateIfResponsesAreFast(t *testing.T) {
	const took = 30 * time.Millisecond
	withOneSlot(t, map[string]time.Duration{"/resources/a": took, "/v1/keys/a/claim": took}, func(t *testing.T, n *narrow) {
		ctx, cancel := context.WithTimeout(n.ctx, 2*time.Second)
		defer cancel()
		for range 50 {
			n.begin(func() { _, _ = n.c.GetResource(ctx, "a") })
			n.begin(func() { _, _ = n.c.Claim(ctx, "a", client.ClaimOptions{}) })
		}
		n.running.Wait()
		sent := map[string]int{}
		for _, request := range n.seen {
			sent[request]++
		}
		if sent["a"] != 50 || sent["claim"] > 34 {
			t.Errorf("%d gets and %d claims were sent, want all gets, and the claims of the first second", sent["a"], sent["claim"])
		}
	})
}

// Four bodies of 600 kB are a backlog, unless earlier ones were fast.
func TestLargeBodiesKeepTheirSlotsOnlyOnASlowLine(t *testing.T) {
	for took, want := range map[time.Duration]int{3 * time.Second: 4, 800 * time.Millisecond: 9} {
		withOneSlot(t, map[string]time.Duration{"/v1/keys/a/complete": took}, func(t *testing.T, n *narrow) {
			n.c.SetSlots(1, 20)
			response := &client.Response{Status: http.StatusOK, Body: make([]byte, 450_000)} // base64 adds a third
			for round := range 2 {
				for range 9 {
					n.begin(func() { _, _ = n.c.Complete(n.ctx, "a", 1, response) })
				}
				time.Sleep(700 * time.Millisecond)
				n.saw(slices.Repeat([]string{"complete"}, 9*round+4)...)
				time.Sleep(700 * time.Millisecond)
				n.saw(slices.Repeat([]string{"complete"}, 9*round+want)...)
				n.running.Wait()
				time.Sleep(2 * time.Second) // the second round begins like the first
			}
		})
	}
}

// Responses take 200 ms, so 2 slots for claims and half of 4 spare ones serve 20 jobs a second.
func TestTwiceTheLoadKeepsTheRateAndBlocksNoKey(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dial(t, []string{inFront(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			response := httptest.NewRecorder()
			next.ServeHTTP(response, r)
			time.Sleep(200 * time.Millisecond)
			w.WriteHeader(response.Code)
			_, _ = io.Copy(w, response.Body)
		})})
		c.SetSlots(2, 4)
		var all sync.WaitGroup
		var done atomic.Int64
		for i := range 5 * 40 {
			time.Sleep(time.Second / 40)
			all.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if err := c.Do(ctx, fmt.Sprint(i), returning(nil)); err == nil {
					done.Add(1)
				} else if !strings.Contains(err.Error(), "was not sent") {
					t.Errorf("job %d may have claimed its key: %v", i, err)
				}
			})
		}
		if all.Wait(); done.Load() < 5*20 {
			t.Errorf("%d jobs were done in 5 s", done.Load())
		}
	})
}

func TestATimeoutIncludesTheQueue(t *testing.T) {
	withOneSlot(t, map[string]time.Duration{"/resources/a": 20 * time.Second}, func(t *testing.T, n *narrow) {
		began := time.Now()
		n.beginGet("a")
		n.beginGet("a") // it is sent after 20 s of its 30 s
		_, err := n.c.CreateResource(n.ctx, 1, client.CreateOptions{})
		e := n.refused("a queued create", err, client.ErrUnavailable)
		if e.Ambiguous || !e.Retryable || !errors.Is(e, context.DeadlineExceeded) || !strings.Contains(e.Detail, "not sent, because too many calls were waiting") {
			t.Errorf("the error is %#v", e)
		}
		if n.running.Wait(); time.Since(began) != 30*time.Second {
			t.Errorf("the calls took %v", time.Since(began))
		}
		n.saw("a", "a")
		n.created(1, client.CreateOptions{})
	})
}

func TestQueuedCallsEndOnTimeWithoutAQuorum(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 2, api.Config{})
		nodes[1].kill()
		const timeout = 8 * time.Second
		c := dial(t, []string{nodes[0].url, nodes[1].url}, func(cfg *client.Config) { cfg.Timeout = timeout })
		calls := 2000
		if testing.Short() {
			calls = 100
			c.SetSlots(2, 2)
		}
		began := time.Now()
		var all sync.WaitGroup
		var explained atomic.Int64
		for i := range calls {
			all.Go(func() {
				_, err := c.CreateResource(t.Context(), i, client.CreateOptions{})
				// A call ends early if its next pause, of up to 2 s, would pass the deadline.
				if took := time.Since(began); !errors.Is(err, client.ErrUnavailable) || took > timeout || took < timeout-2*time.Second {
					t.Errorf("after %v: %v", took, err)
				} else if strings.Contains(err.Error(), "were waiting (an earlier call got: ") {
					explained.Add(1)
				}
			})
		}
		if all.Wait(); explained.Load() == 0 {
			t.Error("no queued call names the outage")
		}
	})
}

func TestRenewalsAndOutcomesPassNewWork(t *testing.T) {
	withOneSlot(t, map[string]time.Duration{"/resources/a": 20 * time.Second, "/v1/keys/slow/claim": 20 * time.Second}, func(t *testing.T, n *narrow) {
		began := time.Now()
		n.ok("the job", n.c.Do(n.ctx, "job", func(ctx context.Context, claim client.Claim) error {
			n.beginGet("a")
			n.beginClaim("slow")
			return workFor(5*time.Second)(ctx, claim)
		}, client.DoOptions{Lease: 3 * time.Second}))
		if took := time.Since(began); took > 6*time.Second {
			t.Errorf("the job took %v", took)
		}
	})
}

func TestTheReleaseOfAClaimWithoutAResponsePassesNewWork(t *testing.T) {
	withOneSlot(t, map[string]time.Duration{"/v1/keys/job/claim": 2 * time.Second, "/v1/keys/slow/claim": 20 * time.Second}, func(t *testing.T, n *narrow) {
		ctx, cancel := context.WithTimeout(n.ctx, time.Second)
		defer cancel()
		n.begin(func() { _ = n.c.Do(ctx, "job", workFor(0)) })
		n.beginClaim("slow")
		time.Sleep(5 * time.Second)
		n.saw("claim", "claim", "claim", "release")
	})
}

// A second call for "outer" takes the only slot for waiting. The work that it waits for must wait too.
func TestNestedAndWaitingCallsDoNotDeadlock(t *testing.T) {
	withOneSlot(t, nil, func(t *testing.T, n *narrow) {
		began := time.Now()
		n.begin(func() { _ = n.c.Do(n.ctx, "inner", workFor(3*time.Second)) })
		for range 2 {
			n.begin(func() {
				err := n.c.Do(n.ctx, "outer", func(ctx context.Context, _ client.Claim) error {
					time.Sleep(time.Second)
					return n.c.Do(ctx, "inner", returning(errors.New("it ran twice")))
				})
				if took := time.Since(began); err != nil || took > 5*time.Second {
					t.Errorf("after %v: %v", took, err)
				}
			})
		}
	})
}

func TestALeaseBeginsAfterTheQueue(t *testing.T) {
	delays := map[string]time.Duration{"/v1/keys/slow/claim": 10 * time.Second, "/v1/keys/slow/renew": 2800 * time.Millisecond}
	withOneSlot(t, delays, func(t *testing.T, n *narrow) {
		o := client.DoOptions{Lease: 3 * time.Second}
		n.beginClaim("slow")
		n.ok("a claim that queued", n.c.Do(n.ctx, "short", workFor(0), o))
		n.saw("claim", "claim", "complete")

		// The renewals are sent after 2.8 s and 5.6 s. The first has queued since 1 s.
		n.ok("renewals that queued", n.c.Do(n.ctx, "long", func(ctx context.Context, _ client.Claim) error {
			for range 2 {
				_, _ = n.c.Renew(n.ctx, "slow", 1, 0)
			}
			return context.Cause(ctx)
		}, o))
	})
}

func TestAnOutcomeThatOvertakesARenewalLosesNoClaim(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		proxy := inFront(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if path.Base(r.URL.Path) == "renew" {
				time.Sleep(2 * time.Second) // from 10 s to 12 s
			}
			response := httptest.NewRecorder()
			if next.ServeHTTP(response, r); path.Base(r.URL.Path) == "complete" {
				time.Sleep(2 * time.Second) // from 11 s to 13 s
			}
			w.WriteHeader(response.Code)
			_, _ = io.Copy(w, response.Body)
		})
		var work context.Context
		err := dial(t, []string{proxy}).Do(t.Context(), "job", func(ctx context.Context, claim client.Claim) error {
			work = ctx
			return workFor(11*time.Second)(ctx, claim)
		})
		if err != nil || context.Cause(work) != context.Canceled {
			t.Errorf("the error is %v, and the work's context ended with %v", err, context.Cause(work))
		}
	})
}

// At 200 calls a second, a balancer sends every third call to a node that hangs.
func TestAHungNodeBehindABalancerDelaysNoOtherCall(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var tried sync.Map
		c := dial(t, []string{inFront(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if _, again := tried.LoadOrStore(r.URL.Path, true); !again && strings.HasSuffix(r.URL.Path, "-0") {
				<-r.Context().Done()
				return
			}
			next.ServeHTTP(w, r)
		})})
		var all sync.WaitGroup
		var late atomic.Int64
		for i := range 1100 { // longer than NodeTimeout, after which the calls in flight stop growing
			time.Sleep(5 * time.Millisecond)
			all.Go(func() {
				began := time.Now()
				_, err := c.GetResource(t.Context(), fmt.Sprint(i, "-", i%3))
				if !errors.Is(err, client.ErrNotFound) || i%3 != 0 && time.Since(began) > 50*time.Millisecond {
					late.Add(1)
				}
			})
		}
		if all.Wait(); late.Load() > 0 {
			t.Errorf("%d calls failed or were late", late.Load())
		}
	})
}

func TestQueuedCallsAvoidANodeThatHasFailedMeanwhile(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dial(t, []string{nodeOf(t), virtual.NewServer(t, http.HandlerFunc(neverResponds)).URL})
		c.SetSlots(1, 0)
		began := time.Now()
		var all sync.WaitGroup
		for range 20 {
			all.Go(func() { _, _ = c.GetResource(t.Context(), "a") })
		}
		if all.Wait(); time.Since(began) > time.Second {
			t.Errorf("the calls took %v", time.Since(began))
		}
	})
}

func TestABatchAndAnHTTPClientNeedNoSlot(t *testing.T) {
	onBothPaths(t, inVirtualTime(func(t *testing.T, p createPath) {
		c := p.dial(t, []string{nodeOf(t)})
		c.c.SetSlots(0, 0)
		c.burst()
		_, err := c.c.CreateResource(c.ctx, strings.Repeat("x", 33<<10), client.CreateOptions{})
		if errors.Is(err, client.ErrUnavailable) != (p == inBatches) {
			t.Errorf("a create that is too long for a batch: %v", err)
		}
	}))
}

func TestACreateThatQueuesAfterItsBatchBrokeIsAmbiguous(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		r := startRelay(t, nodeOf(t))
		c := inBatches.dial(t, []string{r.url})
		c.c.SetSlots(0, 0)
		r.deliver.Store(new(func() bool { return false }))
		ctx, cancel := context.WithTimeout(c.ctx, time.Second)
		defer cancel()
		_, err := c.c.CreateResource(ctx, 1, client.CreateOptions{})
		if e := c.refused("create", err, client.ErrUnavailable); !e.Ambiguous {
			t.Errorf("the error is %#v", e)
		}
	})
}
