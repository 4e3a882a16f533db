package protocol

import (
	"net/http"
	"strconv"
)

// LedgerHeader is called the mark: a service's ledger sets this header to the status that it chose, such as
// "Onced-Ledger: 201", to tell its own responses from those of the code around it. Clients never get it.
const LedgerHeader = "Onced-Ledger"

// MarkNamesNoStatus says what to do about a service whose mark is "1".
const MarkNamesNoStatus = "the mark Onced-Ledger: 1 names no status, and no longer counts: upgrade the onced library, or send the response's status as the mark"

// Facts are all that decides what a response does to its key at a gateway. Nothing in them comes from
// earlier requests, so every gateway reaches the same verdict.
type Facts struct {
	// The route, and the key's record.
	ResponseRules
	Settles        bool // the route has outcome checks
	DeclaresLedger bool // all its requests go through the ledger, so a missing row proves that nothing was done
	Payment        bool // it has the preset payment
	Identified     bool // caller-url has accepted the request's credentials

	// The response.
	Status int
	Header http.Header
	Looped bool // it is the 508 of one of the service's own gateways, which has forwarded nothing

	// What the service says when it is asked. Each is zero until Decide has called for it.
	Probe Probe
	Check Check
	Login Login
}

// Probe is the result of an outcome check for an operation that no request has. It shows whether the
// ledger marks its responses. Unlike a real check, it cannot finish a charge.
type Probe int

const (
	NotProbed Probe = iota
	ProbeFailed
	ProbeUnmarked
	ProbeMarked
)

// Check is the result of an outcome check for the request.
type Check int

const (
	NotChecked Check = iota
	CheckFailed
	CheckDone
	CheckPending
	CheckNone
	CheckNoneUnmarked // "none" without the mark, as from an instance with an older ledger
)

// Login says whether a redirect leads to the page to which caller-url sends those whose login has ended.
type Login int

const (
	LoginNotAsked Login = iota
	ToLogin
	NotToLogin
)

// Verdict is what the gateway does with a response.
type Verdict int

// The last three verdicts call for another fact. The gateway gets it, and calls Decide again.
const (
	Record           Verdict = iota // every retry gets this response
	RecordNoPurchase                // the same, and the purchase may be made under another key
	RecordLedgers                   // the client and every retry get the response that the check has returned
	Release                         // a retry runs
	ReleaseInDoubt                  // a retry runs, although the work may have been done (MayHaveRunAnyway)
	Block                           // the outcome is unknown
	NeedProbe
	NeedCheck
	NeedLogin
)

// Records reports whether v records the response itself.
func (v Verdict) Records() bool { return v == Record || v == RecordNoPurchase }

// NeedsFact reports whether v calls for another fact.
func (v Verdict) NeedsFact() bool { return v >= NeedProbe }

// Decide returns what a response does to its key.
//
// Only the ledger knows what became of a payment, but an error may come from the code around it:
// gunicorn's 500 after a worker timeout can follow a charge. So an error that the ledger has not marked
// is verified. For that 500, on a route that declares a ledger:
//
//	Decide returns   the gateway learns
//	NeedProbe        ProbeMarked
//	NeedCheck        CheckDone: the ledger has finished the payment, with 201
//	RecordLedgers    the client gets that 201
//
// The probe comes first because a check can finish a charge, and a ledger that does not mark expects
// checks only after unknown outcomes.
func Decide(f Facts) Verdict {
	mark, marked := f.Header.Get(LedgerHeader), f.Header[LedgerHeader] != nil
	refusal := f.Status == http.StatusUnauthorized || f.Status == http.StatusForbidden
	switch {
	case f.Looped:
		return Release
	case mark == "408": // whatever an error handler has made of the status
		return Block
	case marked && (!f.Settles || markCounts(mark, f.Status, f.Header)): // the ledger knows better than the route's lists of statuses
		verdict := verdictOf[ResponseRules{}.MeaningOf(f.Status, f.Header)]
		if verdict == Record && hidesDecline(mark, f.Status, f.Header) {
			return RecordNoPurchase
		}
		return verdict
	case !f.Settles, SaysOutcome(f.Header), f.MeaningOf(f.Status, f.Header) == Unknown:
		return f.unverified()
	case marked: // the status is not the ledger's. The mark makes a probe needless
		return f.checked()
	case f.Status < http.StatusMultipleChoices:
		return f.unverified()
	case refusal && !f.Identified && !f.MayHaveRun: // or any stranger could make the ledger write a row
		return f.unverified()
	}
	switch f.Probe {
	case NotProbed:
		return NeedProbe
	case ProbeMarked:
		return f.checked()
	case ProbeUnmarked:
		return f.unverified()
	}
	return f.unconfirmed()
}

var verdictOf = [...]Verdict{Final: Record, NothingDone: Release, Unknown: Block}

// checked returns the verdict by the outcome check.
func (f Facts) checked() Verdict {
	switch f.Check {
	case NotChecked:
		return NeedCheck
	case CheckFailed:
		return f.unconfirmed()
	case CheckDone:
		return RecordLedgers
	case CheckPending:
		return Block
	}
	verdict, nothingDone := f.unverified(), f.Check == CheckNone && f.DeclaresLedger
	switch {
	case nothingDone && f.Status >= http.StatusInternalServerError:
		return Release
	case nothingDone && f.Status/100 == 3 && verdict == Record: // not released: a free order may skip the ledger, and redirect
		return RecordNoPurchase
	}
	return verdict
}

// unconfirmed returns the verdict if the service gives no usable result.
func (f Facts) unconfirmed() Verdict {
	if f.Header[LedgerHeader] != nil || f.Payment && f.Status >= http.StatusInternalServerError {
		return Block
	}
	return f.unverified()
}

// unverified returns the verdict by the response alone, as on a route without outcome checks.
func (f Facts) unverified() Verdict {
	verdict := verdictOf[f.MeaningOf(f.Status, f.Header)]
	switch {
	case verdict == Release && f.MayHaveRunAnyway(f.Status, f.Header):
		return ReleaseInDoubt
	case verdict == Record && f.Status/100 == 3 && f.Identified && f.Header[LedgerHeader] == nil:
		return [...]Verdict{LoginNotAsked: NeedLogin, ToLogin: Release, NotToLogin: Record}[f.Login]
	}
	return verdict
}

// markCounts reports whether a response with this mark and status still says what the ledger said. A
// handler may keep the ledger's headers and choose another status, as form shops do:
//
//	mark   status
//	201    303      counts: a redirect to the confirmation
//	402    200      counts: the form is shown again
//	201    400      does not count: the customer would pay again
func markCounts(mark string, status int, h http.Header) bool {
	chosen, _ := strconv.Atoi(mark)
	success := status/100 == 2 || status >= http.StatusMovedPermanently && status <= http.StatusSeeOther
	switch {
	case chosen == status:
		return ledgerStores(status) || status == http.StatusRequestTimeout || status == http.StatusServiceUnavailable && h.Get("Retry-After") != ""
	case chosen/100 == 2:
		return success
	case chosen/100 == 4 && ledgerStores(chosen):
		return success || status/100 == 4 && ledgerStores(status)
	}
	return false
}

// hidesDecline reports whether a status that looks like a purchase, such as 303, stands for the ledger's
// final 4xx. The cluster sees only the status.
func hidesDecline(mark string, status int, h http.Header) bool {
	chosen, _ := strconv.Atoi(mark)
	return chosen/100 == 4 && status < http.StatusBadRequest && markCounts(mark, status, h)
}

// ledgerStores reports whether onced_answer in ledger.sql accepts a status: a final one below 500.
func ledgerStores(status int) bool {
	return status >= http.StatusOK && status < http.StatusInternalServerError && ResponseRules{}.MeaningOf(status, nil) == Final
}
