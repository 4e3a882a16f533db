package client_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
)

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

func TestOfLateNodesTheLastToAnswerComesFirst(t *testing.T) {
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

// Each answer would let further patient calls in, whose answers would end the next back-off.
func TestAnAnswerFromBeforeItsBackOffDoesNotBringBackASlowNode(t *testing.T) {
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
