package client

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"

	"github.com/onced/onced/internal/engine"
	"github.com/onced/onced/internal/rules"
)

// If a process dies during its work, the outcome of the key is unknown. Settle is a function of the
// application that finds out what became of the work, for example in its database. This file asks
// it, and records what it says. Then retries get the response, or run the work again.

// ErrNothingDone says that nothing was done: the key becomes free, and the next attempt runs. The
// work of [Do] returns it. Settle returns it if the attempt has done nothing, and never will.
// An ErrNothingDone that they pass on from a call of Do for another key does not count.
var ErrNothingDone = errors.New("nothing was done")

var (
	errNoAnswer  = errors.New("there is neither a response nor an error of Settle")
	errStillBusy = errors.New("the attempt still runs in this process")
	errSeveral   = errors.New("an attempt with OnLapse Retry may have run: Settle may know nothing of it")
	errNotOurs   = errors.New("the attempt was not made under this Route: Settle may know nothing of it")
)

const settleWithRetry = "Settle has no effect with OnLapse Retry: leave one out"

// markBusy marks a key while its work runs in this process, or while Settle is asked about it. So
// Settle is never asked about work that still runs here, nor twice at once. markBusy returns false
// if the key is marked already. unmark removes the mark.
func (c *Client) markBusy(key string) (unmark func(), ok bool) {
	if _, taken := c.busyKeys.LoadOrStore(key, true); taken {
		return func() {}, false
	}
	return func() { c.busyKeys.Delete(key) }, true
}

// UnknownAttempt implements engine.Keys. It returns the last attempt, whose outcome is unknown, and whether
// there is a Settle to ask about it.
func (t *task) UnknownAttempt(ctx context.Context) (engine.UnknownAttempt, bool) {
	// Several calls may wait for the same answer of Settle. So Settle gets the values of the first
	// call's context, but is not cancelled with it.
	return engine.UnknownAttempt{Key: t.workKey(), Finish: t.finish, Ask: func(asking context.Context) (*rules.Answer, error) {
		deadline, _ := asking.Deadline()
		ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline)
		defer cancel()
		defer context.AfterFunc(asking, cancel)()
		err := t.settleOnce(ctx)
		if err != nil && !errors.Is(err, context.Canceled) {
			t.log("outcome is still unknown", err)
		}
		return nil, err
	}}, t.settle != nil
}

// settleOnce asks Settle what became of the last attempt, and records the answer. If there is a
// Route, it asks only about attempts with that Route: about older ones the service may know
// nothing, and wrongly say that nothing was done.
func (t *task) settleOnce(ctx context.Context) (err error) {
	defer func() {
		if cause := recover(); cause != nil { // a panic here would end the process
			err = fmt.Errorf("panic in Settle: %v\n%s", cause, debug.Stack())
		}
	}()
	unmark, ok := t.c.markBusy(t.workKey())
	if !ok {
		return errStillBusy
	}
	defer unmark()
	// Usually there is one key. If release 0.1.0 used another one for this request, that one comes
	// first in t.keys, and gets the same answer. Settle and Route are about the last one.
	lost, route := task{c: t.c, log: t.log}, ""
	var response *Response
	for _, key := range slices.Backward(t.keys) {
		record, err := t.c.Get(ctx, key, Linearizable)
		switch {
		case errors.Is(err, ErrKeyUnknown):
		case err != nil:
			return err
		case record.State == Unknown && record.OnLapse == Retry: // only a cancellation gets here
			return errSeveral
		case record.State == Unknown:
			if lost.claims == nil {
				route = record.Route
			}
			lost.claims = append(lost.claims, &Claim{Key: record.Key, Fence: record.Fence, Attempt: record.Attempt, MayHaveRun: record.MayHaveRun})
		case record.State == Completed: // then the other key gets this response too
			response = record.Response
		}
	}
	how := rules.Final
	if lost.claims != nil && response == nil {
		if t.opts.Route != "" && route != t.opts.Route {
			return errNotOurs
		}
		response, err = t.settle(ctx, *lost.claims[0])
		switch {
		case saysNothingDone(err):
			how = rules.NothingDone
		case err != nil:
			return &foreign{err}
		case response == nil:
			return errNoAnswer
		case t.answers != nil: // the status means what it would have meant as the first answer
			answers := *t.answers
			answers.MayHaveRun = lost.claims[0].MayHaveRun
			if how = answers.MeaningOfOutcome(response.Status, response.Header); how == rules.Unknown {
				return errUnknownStatus
			}
		}
	}
	if _, err = lost.commit(ctx, how, response); errors.Is(err, ErrStaleFence) { // another answer was recorded first
		return nil
	}
	return err
}

// abandoned calls visit for each key of this Route whose outcome is unknown, also if another
// process had claimed it.
func (m *middleware) abandoned(ctx context.Context, visit func(engine.UnknownAttempt) bool) {
	for o := (ListOptions{State: Blocked, Limit: 1000}); ; {
		page, err := m.c.List(ctx, o)
		if err != nil { // Watch calls again in 5 s
			return
		}
		for _, r := range page.Records {
			if r.Route != m.cfg.Route {
				continue
			}
			lost, _ := m.newTask([]string{r.Key}, ClaimOptions{Route: r.Route, Method: r.Method}).UnknownAttempt(ctx)
			if lost.Fence = r.Fence; !visit(lost) {
				return
			}
		}
		if o.After = page.Next; o.After == "" {
			return
		}
	}
}
