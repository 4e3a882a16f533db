package holder

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/internal/protocol"
)

var (
	errAway = errors.New("the cluster has no majority")
	errGone = protocol.StaleFence
)

func newEngine(t *testing.T) *Engine {
	tasks := NewTasks()
	t.Cleanup(tasks.Close)
	return New(tasks, func(err error) bool { return errors.Is(err, errAway) })
}

// claim is a granted claim.
type claim struct {
	Keys
	length, left time.Duration
	renew        func() error
}

func (c claim) Lease() (length, left time.Duration) { return c.length, c.left }
func (c claim) Renew(context.Context) error         { return c.renew() }

// TestAnOutcomeIsCommittedOnceTheClusterIsBack tries outages of different lengths.
func TestAnOutcomeIsCommittedOnceTheClusterIsBack(t *testing.T) {
	for outage, committed := range map[time.Duration]bool{0: true, 3 * time.Minute: true, 6 * time.Minute: false} {
		synctest.Test(t, func(t *testing.T) {
			e, back := newEngine(t), time.Now().Add(outage)
			var stored bool
			var failed error
			_, err := Commit(t.Context(), e, func(context.Context) (int, error) {
				if time.Now().Before(back) {
					return 0, errAway
				}
				stored = true
				return 1, nil
			}, func(err error) { failed = err })
			if outage > 0 && (!errors.Is(err, errAway) || e.Pending() != 1) {
				t.Errorf("%v: the client is told %v, and %d are pending", outage, err, e.Pending())
			}
			synctest.Sleep(10 * time.Minute)
			if stored != committed || (failed == nil) != committed || e.Pending() != 0 {
				t.Errorf("%v: it was stored: %t, %v; %d are pending", outage, stored, failed, e.Pending())
			}
		})
	}
}

func TestAnOutcomeThatCannotBeCommittedAfterCloseFailsAtOnce(t *testing.T) {
	e, sent := newEngine(t), 0
	e.Close()
	var failed error
	_, err := Commit(t.Context(), e, func(context.Context) (int, error) { sent++; return 0, errAway }, func(err error) { failed = err })
	if !errors.Is(err, errAway) || !errors.Is(failed, errAway) || sent != 1 || e.Pending() != 0 {
		t.Errorf("it was sent %d times: %v, %v; %d are pending", sent, err, failed, e.Pending())
	}
}

// While the cluster was away, a later attempt or an operator has settled the key.
func TestAnOutcomeThatIsSettledMeanwhileIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		responses := []error{errAway, errAway, errGone}
		_, err := Commit(t.Context(), newEngine(t), func(context.Context) (int, error) {
			err := responses[0]
			responses = responses[1:]
			return 0, err
		}, func(err error) { t.Errorf("it failed: %v", err) })
		synctest.Sleep(10 * time.Minute)
		if !errors.Is(err, errAway) || len(responses) > 0 {
			t.Errorf("%v, and %d responses were not asked for", err, len(responses))
		}
	})
}

func TestARefusalIsNotTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		_, err := Commit(t.Context(), newEngine(t), func(context.Context) (int, error) { calls++; return 0, errGone }, func(error) {})
		synctest.Sleep(10 * time.Minute)
		if !errors.Is(err, errGone) || calls != 1 {
			t.Errorf("it was sent %d times: %v", calls, err)
		}
	})
}

// TestALeaseIsRenewedEachThirdOfIt has leases of 15 s. A part of each is over when the work begins.
func TestALeaseIsRenewedEachThirdOfIt(t *testing.T) {
	const length = 15 * time.Second
	for name, c := range map[string]struct {
		left     time.Duration
		fails    error // the result of renewals after 20 s
		renewed  int   // in a minute
		lapsedAt time.Duration
	}{
		"a new one":     {length, nil, 11, 0},
		"a late one":    {time.Second, nil, 12, 0},
		"a lost one":    {length, errGone, 4, 20 * time.Second},
		"not renewable": {length, errAway, 11, 30 * time.Second}, // the last renewal was at 15 s
	} {
		synctest.Test(t, func(t *testing.T) {
			began, renewed := time.Now(), 0
			var lapsedAt time.Duration
			end, err := Hold(t.Context(), claim{length: length, left: c.left, renew: func() error {
				renewed++
				if time.Since(began) >= 20*time.Second {
					return c.fails
				}
				return nil
			}}, func(error) { lapsedAt = time.Since(began) })
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute - time.Second)
			end()
			synctest.Wait()
			if renewed != c.renewed || lapsedAt != c.lapsedAt {
				t.Errorf("%s: it was renewed %d times, and lost after %v", name, renewed, lapsedAt)
			}
		})
	}
}

func TestWorkDoesNotBeginUnderALateGrantThatCannotBeRenewed(t *testing.T) {
	if _, err := Hold(t.Context(), claim{length: time.Second, renew: func() error { return errGone }}, nil); !errors.Is(err, errGone) {
		t.Errorf("the error is %v", err)
	}
}

// TestManyWhoWaitShareACheck: 30 retries wait for 10 s, and the service knows the outcome after
// 5 s.
func TestManyWhoWaitShareACheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, began, asked := newEngine(t), time.Now(), 0
		charged := &protocol.Response{Status: 201}
		lost := UnknownAttempt{Key: "k", Fence: 7, Ask: func(context.Context) (*protocol.Response, error) {
			asked++
			if time.Since(began) < 5*time.Second {
				return nil, errAway
			}
			return charged, nil
		}}
		responses := make(chan *protocol.Response, 30)
		for range cap(responses) {
			go func() {
				response, _ := e.Await(t.Context(), lost, began.Add(10*time.Second))
				responses <- response
			}()
		}
		for range cap(responses) {
			if response := <-responses; response != charged {
				t.Fatalf("the response is %+v", response)
			}
		}
		if took := time.Since(began); asked > 10 || took > 6*time.Second || e.Inquiries() != 0 {
			t.Errorf("%d checks in %v, and %d attempts are open", asked, took, e.Inquiries())
		}
	})
}

// TestProcessesTakeTurnsToCheck: the outcome stays unknown for a minute. Each check leaves a note, which counts for 3 s.
func TestProcessesTakeTurnsToCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var notedAt, checks atomic.Int64
		ask := func(context.Context) (*protocol.Response, error) {
			notedAt.Store(time.Now().UnixMilli())
			checks.Add(1)
			return nil, errAway
		}
		for range 50 {
			e := newEngine(t)
			e.Go(func() {
				e.Watch(e.Context, func(_ context.Context, visit func(UnknownAttempt) bool) {
					visit(UnknownAttempt{Key: "k", Fence: 1, JustChecked: time.Now().UnixMilli()-notedAt.Load() < 3000, Ask: ask})
				})
			})
		}
		time.Sleep(time.Minute)
		if n := checks.Load(); n < 10 || n > 25 {
			t.Errorf("50 processes made %d checks", n)
		}
	})
}

func TestAnUrgentCheckSkipsThePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, asked := newEngine(t), 0
		lost := UnknownAttempt{Key: "k", Fence: 7, Ask: func(context.Context) (*protocol.Response, error) { asked++; return nil, errAway }}
		for _, urgent := range []bool{false, false, true, false} {
			lost.Urgent = urgent
			e.Sweep(t.Context(), func(_ context.Context, visit func(UnknownAttempt) bool) { visit(lost) })
		}
		if asked != 2 {
			t.Errorf("%d checks", asked)
		}
	})
}

// request is a request whose key is unknown until the service says what became of the last attempt.
type request struct {
	Keys
	settledAt time.Time
	settled   bool
}

func (r *request) Claim(context.Context, time.Duration) (*protocol.Response, error) {
	if !r.settled {
		return nil, protocol.OutcomeUnknown
	}
	return &protocol.Response{Status: 201}, nil
}

func (r *request) UnknownAttempt(context.Context) (UnknownAttempt, bool) {
	return UnknownAttempt{Key: "k", Ask: func(context.Context) (*protocol.Response, error) {
		if r.settled = !time.Now().Before(r.settledAt); !r.settled {
			return nil, errAway
		}
		return nil, nil
	}}, true
}

func TestAKeyIsClaimedAgainOnceItsOutcomeIsKnown(t *testing.T) {
	for after, known := range map[time.Duration]bool{0: true, 3 * time.Second: true, time.Minute: false} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			response, err := newEngine(t).Claim(t.Context(), &request{settledAt: began.Add(after)}, 0, 10*time.Second)
			if known && (err != nil || response.Status != 201) || !known && (!errors.Is(err, protocol.OutcomeUnknown) || !errors.Is(err, errAway)) {
				t.Errorf("after %v the response is %+v, %v", after, response, err)
			}
			if took := time.Since(began); took > 10*time.Second {
				t.Errorf("it took %v", took)
			}
		})
	}
}
