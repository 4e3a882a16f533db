package gateway

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// Only the ledger knows what became of a request. But an error may come from whatever surrounds it:
// the 500 of gunicorn's worker timeout follows a charge, and a handler's "quote expired" may meet the
// retry of a paid order. So the ledger marks its responses with ledgerHeader. On a route with settle,
// the gateway runs an outcome check before it believes an error without the mark:
//
//	the check says   the client gets         the key is
//	done             the ledger's response   completed
//	pending          outcome-unknown         blocked, until a later check settles it
//	none             the error               completed after a 4xx, free after a 3xx or 5xx
//
// A service that does not mark is not checked. To learn whether it marks, the gateway sends a probe:
// an outcome check for an operation that no request has. Unlike a real check, it finishes no charge.

// probeOperation is no SHA-256 of any key. In the ledger, all probes share one row.
var probeOperation = strings.Repeat("0", 32)

const (
	// checkTimeout limits a probe, and the outcome check after an error.
	checkTimeout = 10 * time.Second
	// probeEvery is the least time between two probes that a route sends by itself.
	probeEvery = 10 * time.Second
	// distrustFor is how long a success without the mark counts as proof that a route keeps no ledger.
	distrustFor = time.Hour
)

// ledgerEvidence is what a gateway has learned about the ledger behind a route.
type ledgerEvidence struct {
	mu           sync.Mutex
	serviceMarks bool      // by the last outcome check, or marked response
	routeMarks   bool      // a request of this route got a marked response
	unmarkedAt   time.Time // when a request last succeeded without the mark
	probedAt     time.Time // when the last probe was sent. Zero if that failed at once
	probeUsable  bool      // the last probe got a valid response
}

// takeMark removes the mark from the header of a response, and reports whether it was there.
func takeMark(h http.Header) bool {
	_, marked := h[config.LedgerHeader]
	delete(h, config.LedgerHeader)
	return marked
}

// noteResponse learns from a response to a request. On a payment route it also sends a probe now and
// then, so that a broken outcome check shows before the first crash needs it.
func (r *run) noteResponse(status int, marked bool) {
	rt, e := r.settings, r.settings.ledger
	if marked {
		r.noteUnprotected(r.exchange, rt.defaultRoute)
	}
	if !rt.Settles() {
		return
	}
	unmarkedSuccess := !marked && status/100 == 2
	e.mu.Lock()
	if marked && !e.routeMarks && rt.IsLiteral() {
		e.unmarkedAt = time.Time{} // that was an older instance of the service, or a redirect that was no success
	}
	if marked {
		e.serviceMarks, e.routeMarks = true, true
	} else if unmarkedSuccess {
		e.unmarkedAt = time.Now()
	}
	// Only a request that has reached the handler shows a Host that the service accepts.
	probe := rt.IsPayment() && (marked || unmarkedSuccess) && time.Since(e.probedAt) >= probeEvery
	if probe {
		e.probedAt = time.Now()
	}
	serviceMarks := e.serviceMarks
	e.mu.Unlock()
	if unmarkedSuccess && serviceMarks {
		rt.noLedger.note(r.log, rt)
	}
	if a := r.attempt; probe {
		r.Go(func() {
			found := a.probe()
			if a.Context.Err() == nil {
				a.setProblem(rt, "outcome-check", rt.problemOfProbe(found))
			}
			if unmarkedSuccess && !serviceMarks && found.marked {
				rt.noLedger.note(a.log, rt)
			}
		})
	}
}

// problemOfProbe returns what operators must know about the result of a probe, or "".
func (rt *route) problemOfProbe(found finding) string {
	switch {
	case found.outcome == "pending":
		return "the outcome check at " + rt.Settle + " fails, so a charge that a crash interrupts will not be booked. The service's log has the cause, such as a database without ledger.sql. Probe result: " + found.text
	case found.outcome != "none":
		return "the outcome check at " + rt.Settle + " fails, so a charge that a crash interrupts will not be booked. Probe result: " + found.text
	case !found.marked && len(rt.Unknown) == 0:
		return "the service does not send " + config.LedgerHeader + ", so a 500 after a charge is recorded, and the charge is never booked: upgrade ledger.sql and the onced package, or set unknown: [500, 502, 504]"
	}
	return ""
}

// probe sends a probe with the repeated headers of the attempt, and learns from its response.
func (a *attempt) probe() finding {
	ctx, cancel := context.WithTimeout(a.Context, checkTimeout)
	defer cancel()
	nobody := *a
	nobody.Record = &fsm.Record{Fence: 1, Attempt: 1, Origin: a.Record.Origin}
	found := nobody.askAbout(ctx, probeOperation)
	e := a.settings.ledger
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.probedAt = time.Now(); found.outcome == "unanswered" && ctx.Err() == nil { // the service may be back in a moment
		e.probedAt = time.Time{}
	}
	e.probeUsable = found.usable()
	if e.probeUsable {
		e.serviceMarks = found.marked
	}
	return found
}

// needsCheck reports whether the ledger must confirm a response that has no mark. A 401 or 403 comes
// from authentication, before any work. With Onced-Outcome the service has said itself what happened.
func (r *run) needsCheck(res *http.Response) bool {
	refused := res.StatusCode == http.StatusUnauthorized || res.StatusCode == http.StatusForbidden
	return r.settings.Settles() && res.StatusCode >= http.StatusMultipleChoices && !refused && !rules.SaysOutcome(res.Header) && !r.cameBack(res)
}

// checkError runs the outcome check after an error without the mark. meaning is what its status means
// otherwise. checkError returns the real meaning, or the command that records the ledger's response.
func (r *run) checkError(status int, meaning rules.Meaning) (rules.Meaning, *fsm.Command) {
	rt, e := r.settings, r.settings.ledger
	withoutCheck := meaning // if the check fails
	if rt.IsPayment() && status >= http.StatusInternalServerError {
		withoutCheck = rules.Unknown
	}
	e.mu.Lock()
	marks, usable, stale := e.serviceMarks, e.probeUsable, time.Since(e.probedAt) >= probeEvery
	e.mu.Unlock()
	if !marks && (stale || !usable && rt.IsPayment()) {
		probed := r.probe()
		marks, usable = probed.marked, probed.usable()
	}
	switch {
	case !marks && usable:
		return meaning, nil
	case !marks:
		return withoutCheck, nil
	}

	ctx, cancel := context.WithTimeout(r.Context, checkTimeout)
	defer cancel()
	switch found := r.ask(ctx); {
	case !found.usable():
		r.logUnusableAnswer(r.log.With("route", rt.Path, "service", found.text), found)
		return withoutCheck, nil
	case found.outcome == "done":
		return rules.Final, found.settlement
	case found.outcome == "pending":
		return rules.Unknown, nil
	case status/100 == 4 || !found.marked:
	case r.keepsLedger(status):
		return rules.NothingDone, nil
	case status/100 == 3 && meaning == rules.Final: // it is recorded as a success
		e.mu.Lock()
		e.unmarkedAt = time.Now()
		e.mu.Unlock()
		rt.noLedger.note(r.log, rt)
	}
	return meaning, nil
}

// keepsLedger reports whether all requests of the route are known to go through the ledger. Only then
// a missing row shows that nothing was done. Otherwise a 500 may follow a charge. A redirect needs more
// proof, as it is how a handler without a ledger answers every purchase by form.
func (r *run) keepsLedger(status int) bool {
	rt, e := r.settings, r.settings.ledger
	e.mu.Lock()
	defer e.mu.Unlock()
	known := rt.IsPayment() || e.routeMarks
	if status/100 == 3 {
		known = e.routeMarks && (rt.IsPayment() || rt.IsLiteral())
	}
	return known && rt.forSomePaths && time.Since(e.unmarkedAt) > distrustFor
}

// errNotConfirmed is why the outcome is unknown after an error without the mark.
var errNotConfirmed = errors.New("the ledger has not confirmed its response")

// sendFromLedger records the response that an outcome check has found, and sends it to the client.
func (r *run) sendFromLedger(complete *fsm.Command) error {
	o, err := r.commit(complete)
	if err != nil {
		return err
	}
	answer, err := wire.AnswerOf(o)
	if err != nil {
		return err
	}
	return r.sendRecorded(r.exchange, answer, firstRun)
}
