package protocol

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/onced/onced/internal/limits"
)

// Meaning is what a service's response means for retries.
type Meaning int

const (
	Final       Meaning = iota // every retry gets this response
	NothingDone                // the key is released, and a retry runs
	Unknown                    // the outcome is unknown
)

// ResponseRules are a service's settings about the meaning of its responses.
type ResponseRules struct {
	Recorded, NotRecorded []int // Recorded statuses mean Final, NotRecorded ones NothingDone
	Unknown               []int // statuses that mean Unknown
	Retry                 bool  // after an unknown outcome, a retry runs; if false, the key is blocked
	MayHaveRun            bool  // an earlier attempt of this request may have done the work
}

// OutcomeHeader is how a service says what became of a request. In the response to the request itself
// it overrides the status: none says that nothing was done, and pending that the outcome is unknown.
// So does any other value, which may be a misspelling of either. Clients do not get the header.
const OutcomeHeader = "Onced-Outcome"

// OutcomeStatus returns the status that a service names in OutcomeHeader after an outcome check. With
// any other value than that or none, the outcome is still unknown.
func OutcomeStatus(said string) (status int, ok bool) {
	status, _ = strconv.Atoi(said)
	return status, len(said) == 3 && limits.IsStatus(status)
}

func saysNone(h http.Header) bool { return strings.EqualFold(h.Get(OutcomeHeader), "none") }

// SaysOutcome reports whether OutcomeHeader overrides the status of a response.
func SaysOutcome(h http.Header) bool { return h.Get(OutcomeHeader) != "" }

// redirects are statuses that send the client to another address, with the same method, body and
// key: the work is still to be done there. 301, 302 and 303 are final, as shops use them to respond to
// a form that was accepted.
var redirects = []int{http.StatusTemporaryRedirect, http.StatusPermanentRedirect, http.StatusMisdirectedRequest}

// WhyBadStatus says what is wrong with a status in one of the lists of ResponseRules, or "".
func WhyBadStatus(status int) string {
	if status < 300 || status > 599 {
		return "use statuses from 300 to 599: lower ones are always recorded"
	}
	return ""
}

// MeaningOf returns the meaning of a response. Most are final: a 201, and also a 402 or a 500. After
// a 429, say, nothing was done, and a retry runs. OutcomeHeader takes precedence, and then the
// service's settings.
func (rules ResponseRules) MeaningOf(status int, h http.Header) Meaning {
	switch {
	case saysNone(h):
		return NothingDone
	case SaysOutcome(h):
		return Unknown
	case slices.Contains(rules.Recorded, status):
		return Final
	case slices.Contains(rules.NotRecorded, status):
		return NothingDone
	case slices.Contains(rules.Unknown, status):
		return Unknown
	case slices.Contains(redirects, status), status == http.StatusTooManyRequests, status == http.StatusTooEarly:
		return NothingDone
	case status == http.StatusUnauthorized: // the client renews its token, and sends the request again
		return NothingDone
	case status == http.StatusConflict && rules.MayHaveRun: // the service may still be working on the earlier attempt
		return NothingDone
	case status == http.StatusServiceUnavailable && h.Get("Retry-After") != "":
		return NothingDone
	case status == http.StatusRequestTimeout:
		return Unknown
	// With Retry the service says that its work is safe to repeat, so its errors are not final. Nor is
	// a 4xx with Retry-After: the service may respond so while it still works on an earlier attempt.
	case rules.Retry && (status >= http.StatusInternalServerError ||
		status >= http.StatusBadRequest && h.Get("Retry-After") != ""):
		return NothingDone
	}
	return Final
}

// MayHaveRunAnyway reports whether the work may have been done although the response means
// NothingDone, as after a 500 with Retry. The key is then flagged "may have run" when it is released.
// A retry still runs, but the key cannot be cancelled, and its purchase still counts (fsm/mayberan.go).
func (rules ResponseRules) MayHaveRunAnyway(status int, h http.Header) bool {
	return rules.Retry && status >= http.StatusInternalServerError && !saysNone(h)
}

// MayHaveRunHeader is "true" in POST /v1/keys/{key}/release to flag the key "may have run". It is a
// header because nodes up to version 0.3.0 refuse unknown JSON fields. Clients get it from Annotate.
const MayHaveRunHeader = "Onced-May-Have-Run"

// Annotate sets MayHaveRunHeader in a 4xx if an earlier attempt may have done the work. Say attempt 1
// charges and dies, and attempt 2 gets 400 "the cart is empty". Without the header that would look
// like a declined card, and the client would pay again with a new key.
func (rules ResponseRules) Annotate(status int, h http.Header) {
	if rules.MayHaveRun && status/100 == 4 {
		h.Set(MayHaveRunHeader, "true")
	}
}

// MeaningOfOutcome is MeaningOf for settling: the service was asked what became of a request, and has
// named the status of its response. The list Unknown does not apply. With 500 in that list, we would
// ask again and again, and hear 500 each time.
func (rules ResponseRules) MeaningOfOutcome(status int, h http.Header) Meaning {
	rules.Unknown = nil
	return rules.MeaningOf(status, h)
}
