package holder

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// If it is unknown whether an attempt has run, for example after a timeout of the service, its key
// is blocked. The engine then asks the service what became of the attempt, until the service knows.
// Recording its response settles the key. Retries of the request wait for that. Watch asks about the
// keys that nobody retries.
const (
	// checksAtOnce is how many checks may be in flight, each about another key. watchAtOnce
	// is how many of them may come from Watch.
	checksAtOnce, watchAtOnce = 16, 8
	// checkTimeout is how long a check may take, including the wait for one of these slots.
	checkTimeout = 10 * time.Second
	// The pause after a check equals the time since the first check about this attempt, so it
	// doubles: 100 ms, 100 ms, 200 ms, 400 ms. The longest is 5 minutes, or 1 s if a client waits.
	shortestPause, longestPauseForClient, longestPause = 100 * time.Millisecond, time.Second, 5 * time.Minute
	// watchEvery is how often Watch looks for blocked keys.
	watchEvery = 5 * time.Second
)

// UnknownAttempt is an attempt whose outcome is unknown.
type UnknownAttempt struct {
	Key   any    // identifies the key in this process
	Fence uint64 // the number of the attempt's claim, or 0 if it is not known
	// PastDeadline makes Await wait for the first check to end, even past the deadline. A short-lived
	// process needs that: it exits when its call returns, which would abort the check.
	PastDeadline bool
	// Urgent makes Watch start a new series of checks without a pause, because an operator wants one.
	Urgent bool
	// JustChecked makes Watch skip the attempt in this round: some process has checked it a moment ago.
	JustChecked bool
	// Ask asks the service once, and records what it says. The error says why the outcome is still
	// unknown. The response is what the client should have got, if the service knows that.
	Ask func(context.Context) (*protocol.Response, error)
}

// check asks the service once what became of an attempt. While the service does not know, more
// checks follow, each after a pause: they are a series. Only one of them is in flight at a time.
type check struct {
	fence     uint64    // of the attempt
	startedAt time.Time // of the first check in the series

	responded   chan struct{} // closed once the fields below are set
	respondedAt time.Time
	response    *protocol.Response
	err         error
}

// ask returns the check in flight about the attempt, or starts a new one, which is sent after
// the pause. If no client waits, it starts none during the pause, and returns nil.
func (e *Engine) ask(a UnknownAttempt, clientWaits bool) *check {
	longest := longestPause
	if clientWaits {
		longest = longestPauseForClient
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	c, pause := &check{fence: a.Fence, startedAt: time.Now(), responded: make(chan struct{})}, time.Duration(0)
	if last := e.checks[a.Key]; last != nil && (a.Fence == 0 || a.Fence == last.fence) {
		select {
		case <-last.responded:
		default:
			return last // it is still in flight
		}
		pause = time.Until(last.respondedAt.Add(min(max(last.respondedAt.Sub(last.startedAt), shortestPause), longest)))
		switch {
		case a.Urgent && !clientWaits:
			pause = 0
		case pause > 0 && !clientWaits:
			return nil
		default:
			c.fence, c.startedAt = last.fence, last.startedAt // c continues the series
		}
	}
	e.checks[a.Key] = c
	e.Go(func() { e.askLater(a, c, max(0, pause)) }) // an overdue check gets its whole timeout too
	return c
}

// askLater asks c after the pause, and when there is a free slot.
func (e *Engine) askLater(a UnknownAttempt, c *check, pause time.Duration) {
	ctx, cancel := context.WithTimeout(e.Context, pause+checkTimeout)
	defer cancel()
	Sleep(ctx, pause)
	select {
	case e.slots <- struct{}{}:
		c.response, c.err = a.Ask(ctx)
		<-e.slots
	case <-ctx.Done():
		c.err = context.Cause(ctx)
	}
	c.respondedAt = time.Now()
	forget := func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.checks[a.Key] == c { // otherwise the series goes on
			delete(e.checks, a.Key)
		}
	}
	if c.err == nil {
		forget()
	} else {
		// Forget the series unless another check follows in time.
		time.AfterFunc(2*longestPause, forget)
	}
	close(c.responded)
}

// Await asks the service about an attempt until the outcome is known, and returns the response, if
// there is one. It gives up at the deadline, or when ctx ends. Then the error says why the outcome
// is still unknown.
func (e *Engine) Await(ctx context.Context, a UnknownAttempt, deadline time.Time) (*protocol.Response, error) {
	wait := time.Until(deadline)
	if a.PastDeadline {
		wait = max(wait, longestPauseForClient+checkTimeout)
	}
	var unsettled error // why the last check left the outcome unknown
	for {
		c := e.ask(a, true)
		select {
		case <-c.responded:
			if unsettled = c.err; unsettled == nil {
				return c.response, nil
			}
		case <-time.After(wait):
			return nil, cmp.Or(unsettled, context.DeadlineExceeded)
		case <-ctx.Done():
			return nil, cmp.Or(unsettled, e.Cause(ctx))
		}
		if wait = time.Until(deadline); wait <= 0 {
			return nil, unsettled
		}
	}
}

// Watch asks about all attempts with an unknown outcome, every 4 to 5 s until ctx ends or Drain is
// called. So they are settled even if nobody retries them. list must call visit with each of these
// attempts, until visit returns false.
func (e *Engine) Watch(ctx context.Context, list func(ctx context.Context, visit func(UnknownAttempt) bool)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.draining, cancel)()
	for Sleep(ctx, watchEvery-rand.N(watchEvery/5)) { // so that processes that started together take turns
		e.Sweep(ctx, func(ctx context.Context, visit func(UnknownAttempt) bool) {
			list(ctx, func(a UnknownAttempt) bool { return a.JustChecked && !a.Urgent || visit(a) })
		})
	}
}

// Sweep asks once about each attempt whose pause is over, and waits for the responses.
func (e *Engine) Sweep(ctx context.Context, list func(ctx context.Context, visit func(UnknownAttempt) bool)) {
	var asked []*check
	await := func(most int) { // until at most this many checks are in flight
		for ; len(asked) > most; asked = asked[1:] {
			select {
			case <-asked[0].responded:
			case <-ctx.Done():
			}
		}
	}
	list(ctx, func(a UnknownAttempt) bool {
		if c := e.ask(a, false); c != nil {
			asked = append(asked, c)
			await(watchAtOnce - 1)
		}
		return ctx.Err() == nil
	})
	await(0)
}

// Inquiries returns how many attempts the engine remembers to have asked about. It forgets one when
// its outcome is known, or 10 minutes after the last check. Only tests call it.
func (e *Engine) Inquiries() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.checks)
}
