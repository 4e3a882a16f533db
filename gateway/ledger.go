package gateway

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// protocol.Decide says what a response does to its key. This file gets the facts that it calls for, and
// tells operators what the responses and probes show about the service's ledger.

// probeOperation is no SHA-256 of any key. In the ledger, all probes share one row.
var probeOperation = strings.Repeat("0", 32)

const (
	// checkTimeout limits a probe, and the outcome check after an error.
	checkTimeout = 10 * time.Second
	// reuseProbeFor is how long a marked probe saves further ones. A burst of errors would queue for their row.
	reuseProbeFor = 3 * time.Second
	// probeEvery is the least time between two probes that a route sends by itself.
	probeEvery = 10 * time.Second
)

// ledgerWatch paces the probes and warnings of a route. Times are in Unix milliseconds.
type ledgerWatch struct {
	probedAt      atomic.Int64 // when the route last sent a probe by itself
	markedProbeAt atomic.Int64 // 0 if the last usable probe had no mark
	sawMark       atomic.Bool  // on the response to a request. For warnings only
}

func since(unixMilli int64) time.Duration { return time.Since(time.UnixMilli(unixMilli)) }

func hasMark(h http.Header) bool { return h[protocol.LedgerHeader] != nil }

// inquire asks the service for each fact that protocol.Decide calls for, and returns the verdict. With
// protocol.RecordLedgers, it also returns the command that records the ledger's response.
func (r *run) inquire(f protocol.Facts, res *http.Response) (protocol.Verdict, *fsm.Command) {
	rt := r.settings
	var found finding
	for {
		switch verdict := protocol.Decide(f); verdict {
		case protocol.NeedProbe:
			if f.Probe = protocol.ProbeMarked; since(rt.ledger.markedProbeAt.Load()) > reuseProbeFor {
				f.Probe, _ = r.probe()
			}
		case protocol.NeedCheck:
			ctx, cancel := context.WithTimeout(r.Context, checkTimeout)
			found = r.check(ctx)
			cancel()
			if f.Check = checkResults[found.outcome]; f.Check == protocol.CheckFailed {
				r.logUnusableCheck(r.log.With("route", rt.Path, "service", found.text), found)
			} else if f.Check == protocol.CheckNone && !found.marked {
				f.Check = protocol.CheckNoneUnmarked
			}
		case protocol.NeedLogin:
			if f.Login = protocol.NotToLogin; r.callers.RedirectsToLogin(&r.exchange.caller, res) {
				f.Login = protocol.ToLogin
			}
			r.exchange.w.cookies = r.exchange.caller.SetCookies // that identity request may have set more
		default:
			// A handler without a ledger responds to every purchase by form with a redirect.
			if verdict.Records() && f.Status/100 == 3 && f.Check == protocol.CheckNone && !(f.DeclaresLedger && rt.ledger.sawMark.Load()) {
				rt.noLedger.note(r.log, rt)
			}
			return verdict, found.settlement
		}
	}
}

// checkResults has the result for each finding.outcome.
var checkResults = map[string]protocol.Check{"done": protocol.CheckDone, "pending": protocol.CheckPending, "none": protocol.CheckNone, "ignored": protocol.CheckFailed, "unanswered": protocol.CheckFailed}

// probe sends a probe with the repeated headers of the attempt.
func (a *attempt) probe() (protocol.Probe, finding) {
	ctx, cancel := context.WithTimeout(a.Context, checkTimeout)
	defer cancel()
	nobody := *a
	nobody.Record = &fsm.Record{Fence: 1, Attempt: 1, Origin: a.Record.Origin}
	found := nobody.sendCheck(ctx, probeOperation)
	switch {
	case checkResults[found.outcome] == protocol.CheckFailed:
		return protocol.ProbeFailed, found
	case found.marked:
		a.settings.ledger.markedProbeAt.Store(time.Now().UnixMilli())
		return protocol.ProbeMarked, found
	}
	a.settings.ledger.markedProbeAt.Store(0)
	a.settings.ledger.sawMark.Store(false)
	return protocol.ProbeUnmarked, found
}

// watchLedger counts a success without the mark as unprotected, if the service marks. On a payment route
// it also sends a probe now and then, so that a broken outcome check shows before the first crash needs it.
func (r *run) watchLedger(res *http.Response) {
	a, rt, watch, marked := r.attempt, r.settings, &r.settings.ledger, hasMark(res.Header)
	if marked {
		watch.sawMark.Store(true)
		r.noteUnprotected(r.exchange, rt.defaultRoute)
	}
	if rt.Settles() && res.Header.Get(protocol.LedgerHeader) == "1" {
		r.noteUnprotected(r.exchange, rt.markWithoutStatus)
	}
	if !rt.Settles() || !marked && res.StatusCode/100 != 2 { // only a request that has reached the handler shows a Host that the service accepts
		return
	}
	serviceMarks := watch.sawMark.Load() || watch.markedProbeAt.Load() != 0
	if !marked && serviceMarks {
		rt.noLedger.note(r.log, rt)
	}
	if last := watch.probedAt.Load(); !rt.IsPayment() || since(last) < probeEvery || !watch.probedAt.CompareAndSwap(last, time.Now().UnixMilli()) {
		return
	}
	r.Go(func() {
		result, found := a.probe()
		if found.outcome == "unanswered" && since(watch.probedAt.Load()) < checkTimeout { // the service may be back in a moment
			watch.probedAt.Store(0)
		}
		if a.Context.Err() == nil {
			a.setProblem(rt, "outcome-check", rt.problemOfProbe(found))
		}
		if !serviceMarks && result == protocol.ProbeMarked {
			rt.noLedger.note(a.log, rt)
		}
	})
}

// problemOfProbe returns what operators must know about the result of a probe, or "".
func (rt *route) problemOfProbe(found finding) string {
	fails := "the outcome check at " + rt.Settle + " fails, so a charge that a crash interrupts will not be booked. "
	switch {
	case found.outcome == "pending":
		return fails + "The service's log has the cause, such as a database without ledger.sql. Probe result: " + found.text
	case found.outcome != "none":
		return fails + "Probe result: " + found.text
	case !found.marked && len(rt.Unknown) == 0:
		return "the service does not send " + protocol.LedgerHeader + ", so a 500 after a charge is recorded, and the charge is never booked: upgrade ledger.sql and the onced package, or set unknown: [500, 502, 504]"
	}
	return ""
}

// undeclaredLedger is the warning for a route that has outcome checks, but declares no ledger.
const undeclaredLedger = "the route may cover handlers without the ledger, so a 5xx is recorded even if the ledger has no row for it, and every retry gets that error. " +
	"Give each path that uses the ledger a route with its own settle, whose last segment is literal and whose variables match no slash, such as /orders/{id}/pay. " +
	"Or, if every handler of this route uses the ledger, as when the last segment is an id (/pay/{id}), set unknown: [500]. Add 502 and 504 if a proxy in front of the service sends them"
