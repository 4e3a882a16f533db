package settlecheck

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// This file has the steps of Run, in their order.

// The check first asks about fence 2, which it has not sent yet. The service must respond with "none".
// Then the check sends fence 2, as if it were delayed: the service must refuse it. Fence 3 must run.
const (
	firstFence = 2
	nextFence  = 3
)

// byteaAsText matches PostgreSQL's text form of the type bytea, which some drivers do not decode.
var byteaAsText = regexp.MustCompile(`^\\x([0-9a-f]{2})*$`)

func (t *check) askAboutUnseen(ctx context.Context) (string, error) {
	response, err := t.ask(ctx, firstFence)
	if err != nil {
		return "", err
	}
	if got := response.outcome; got != "none" {
		return "", fmt.Errorf("for an operation that it has never seen, the service reported Onced-Outcome %q: store the check's Onced-Fence, reject later attempts with that or a lower fencing token, and then report none. Otherwise the key stays blocked", got)
	}
	t.marks = response.marked
	return "ok: for an operation that it has never seen, the service reports that nothing was done", nil
}

func (t *check) sendLateAttempt(ctx context.Context) (string, error) {
	response, err := t.run(ctx, t.Request, firstFence)
	switch {
	case err != nil:
		return "", err
	case response.status < http.StatusBadRequest:
		return "", fmt.Errorf("the service reported that nothing was done, and then executed the delayed attempt (%d), so the work would be done twice. Before the work, read the fencing token that the outcome check stored for the operation, and reject every Onced-Fence up to that value. %s", response.status, repeatHint)
	case !t.keyIsFree(response):
		return "", fmt.Errorf("the delayed attempt was rejected with %d, which the gateway records as the final response: reject it with 503 and Retry-After, so that a retry runs. If the test request itself is invalid, correct --path, --body and --header", response.status)
	}
	return fmt.Sprintf("ok: the delayed attempt is rejected with a status that releases the key (%d)", response.status), nil
}

func (t *check) sendNextAttempt(ctx context.Context) (string, error) {
	response, err := t.run(ctx, t.Request, nextFence)
	switch {
	case err != nil:
		return "", err
	case t.keyIsFree(response):
		return "", fmt.Errorf("the next attempt, with a higher Onced-Fence, is rejected too (%d), so the request would never run. Reject only fencing tokens up to the one in the outcome check", response.status)
	case response.status >= http.StatusBadRequest:
		return "", fmt.Errorf("the next attempt failed with %d: pass a request that succeeds, with --path, --body and --header", response.status)
	case byteaAsText.Match(response.body):
		return "", fmt.Errorf("the next attempt got the body %s, which is PostgreSQL's hex form of bytea: decode the ledger's column body before you send it", excerpt(response.body, 0))
	}
	t.ran, t.ranAs = response, t.Operation
	t.expect("one")
	return fmt.Sprintf("ok: the next attempt runs (%d), with the body %s", response.status, excerpt(response.body, 0)), nil
}

func (t *check) askAboutFinished(ctx context.Context) (string, error) {
	response, err := t.ask(ctx, nextFence)
	if err != nil {
		return "", err
	}
	t.askTook = response.took
	switch got, want := response.outcome, strconv.Itoa(t.ran.status); {
	case got == "none":
		return "", errors.New("for the completed attempt, the service reports that nothing was done, so the work would be done twice. Store the operation in the same transaction as the work. " + repeatHint)
	case got != want:
		return "", fmt.Errorf("for the completed attempt, the service reported Onced-Outcome %q, and not %q: store the response status together with the work, or the key stays blocked", got, want)
	case !bytes.Equal(response.body, t.ran.body):
		request, checked := excerpts(t.ran.body, response.body)
		return "", fmt.Errorf("for the completed attempt, the outcome check returned a different body than the original response. Store the response as bytes and return exactly those, because retries receive them:\n  original response: %s\n  outcome check:     %s", request, checked)
	case response.header.Get("Content-Type") != t.ran.header.Get("Content-Type"):
		return "", fmt.Errorf("for the completed attempt, the outcome check returned Content-Type %q, and not %q: return the headers of the original response", response.header.Get("Content-Type"), t.ran.header.Get("Content-Type"))
	}
	return "ok: for the completed attempt, the outcome check returns the original response", nil
}

// excerpts quotes two bodies. Of long ones it quotes the part around the first difference.
func excerpts(a, b []byte) (string, string) {
	same := 0
	for same < min(len(a), len(b)) && a[same] == b[same] {
		same++
	}
	return excerpt(a, same), excerpt(b, same)
}

// excerpt quotes the part of a body around an offset.
func excerpt(body []byte, at int) string {
	const around = 200 // bytes
	from, to := max(0, at-around), min(len(body), at+around)
	if to-from == len(body) {
		return fmt.Sprintf("%#q", body)
	}
	return fmt.Sprintf("%#q (bytes %d to %d of %d)", body[from:to], from, to, len(body))
}

// askWhileRunning asks about three requests while the service works on them: after a quarter, a
// half and three quarters of the usual time. If the service crashed at that moment, the gateway
// would get the same response later, and after "none" it lets a retry run. So the service may only
// respond with "none" if it then refuses the request that it works on.
func (t *check) askWhileRunning(ctx context.Context) (string, error) {
	const clearlyLater = 100 * time.Millisecond // more than a busy machine delays a response
	askedDuringWork := 0
	for part := range 3 {
		t.nextOperation()
		var ran *serviceResponse
		var failed error
		sent, ended := time.Now(), make(chan struct{})
		go func() {
			defer close(ended)
			ran, failed = t.run(ctx, t.Request, firstFence)
		}()
		select {
		case <-time.After(t.ran.took * time.Duration(part+1) / 4):
		case <-ended:
		}
		asked := time.Now()
		response, err := t.ask(ctx, firstFence)
		<-ended
		switch {
		case err != nil || failed != nil:
			return "", cmp.Or(failed, err)
		case response.outcome == "none" && !t.keyIsFree(ran):
			return "", fmt.Errorf("for a request that had been in flight for %v, the service reported that nothing was done, and then completed that request with %d: if the service crashes at such a moment, the work is done twice. Commit the operation as begun before the work starts", asked.Sub(sent).Round(time.Millisecond), ran.status)
		case ran.status >= http.StatusBadRequest && !t.keyIsFree(ran):
			t.expect("at most one")
			return fmt.Sprintf("not tried: an outcome check during an in-flight request, because the service responds to a second, identical request with %d", ran.status), nil
		}
		if t.keyIsFree(ran) {
			t.expect("none")
		} else {
			t.expect("one")
		}
		// Did the outcome check arrive during the work? "pending" proves it. Some services hold the outcome check
		// until the work ends instead. Then the proof is that the request ended well after it was asked.
		if response.outcome == "pending" || ran.at.Sub(asked) > t.askTook+clearlyLater {
			askedDuringWork++
		}
	}
	if t.slow = askedDuringWork > 1; !t.slow { // two of the three are needed
		return fmt.Sprintf("not tried: an outcome check during an in-flight request, because the service responds in %v. Make the request take about a second, for example with a slow mock of the payment provider", t.ran.took.Round(time.Millisecond)), nil
	}
	return "ok: for in-flight requests, the service does not report that nothing was done", nil
}

// askAfterHangUp hangs up in the middle of a request, as the gateway does after its timeout. Some
// frameworks then cancel the handler and roll back its transaction, but a card stays charged.
func (t *check) askAfterHangUp(ctx context.Context) (string, error) {
	const untried = "not tried: an outcome check after the connection of an in-flight request is closed, for the same reason"
	if !t.slow {
		return untried, nil
	}
	t.nextOperation()
	cut, cancel := context.WithTimeout(ctx, t.ran.took/2)
	defer cancel()
	t.expect("at most one")
	switch _, err := t.run(cut, t.Request, firstFence); {
	case err == nil:
		return untried, nil // the response came before the hang-up
	case errors.Is(err, errCredential), cut.Err() == nil: // it failed before the hang-up
		return "", err
	}
	response, err := t.askUntilKnown(ctx, "a request whose connection was closed mid-flight")
	if err != nil {
		return "", err
	}
	if response.outcome == "none" {
		return "warning: after a request's connection was closed mid-flight, the service reports that nothing was done. That is correct only if all of the work was rolled back: if a card was charged, it is charged again", nil
	}
	return fmt.Sprintf("ok: after a request's connection was closed mid-flight, the service reports its outcome (%s)", response.outcome), nil
}

// askAfterFailure drives a request that did its work and then failed to its end. That is how a service
// recovers from a crash: the outcome check must finish the payment, without the request's body or session.
func (t *check) askAfterFailure(ctx context.Context) (string, error) {
	if t.Failing == nil {
		return "not tried: an error after the work was done, so nothing shows that the service recovers from a crash. Make your test instance charge a card and then fail once for a special request, and describe that request with --failing-body or --failing-header", nil
	}
	t.nextOperation()
	t.fingerprint = t.Failing.fingerprint()
	ran, err := t.run(ctx, *t.Failing, firstFence)
	if err != nil {
		return "", err
	}
	if ran.status < http.StatusBadRequest || t.keyIsFree(ran) {
		return "", fmt.Errorf("the request of --failing-body and --failing-header got status %d: it has to do the work and then fail, with an error such as 500", ran.status)
	}
	if mark := ran.header.Get(protocol.LedgerHeader); ran.status >= http.StatusInternalServerError && mark == strconv.Itoa(ran.status) {
		return "", fmt.Errorf("the request that failed got %d with Onced-Ledger: %s. A gateway may record a marked response as final, and the charge is then never booked. After an error, the ledger must respond with 408 and Onced-Ledger: 408", ran.status, mark)
	}
	if ran.status < http.StatusInternalServerError && t.isFinal(ran) {
		return "", fmt.Errorf("the request of --failing-body and --failing-header got the final status %d. If it has charged the card, the customer takes that for a decline, and pays again: respond with 408 after any error of the payment provider that is not a definite refusal. If the card was really declined, pass a request that does the work and then fails", ran.status)
	}
	request := fmt.Sprintf("a request that did its work and then failed (%d)", ran.status)
	response, err := t.askUntilKnown(ctx, request)
	if err != nil {
		return "", err
	}
	if response.outcome == "none" {
		return "", fmt.Errorf("for %s, the service reports that nothing was done, so the work would be done twice. Commit the operation as begun before the work starts", request)
	}
	result := fmt.Sprintf("for %s, the outcome check returns %s with the body %s", request, response.outcome, excerpt(response.body, 0))
	if status, _ := strconv.Atoi(response.outcome); status >= http.StatusBadRequest {
		return "", fmt.Errorf("%s: the customer is charged, but gets an error, and pays again. Repeat the charge with the same idempotency key, and book it. An outcome check has no session, so put the user into the input", result)
	}
	t.expect("one")
	if lost := lostMembers(t.ran.body, response.body); lost != "" {
		return fmt.Sprintf("warning: %s. It has no value for %s, unlike a request's response. If book reads the session, the order is booked for nobody: put the user into the input", result, lost), nil
	}
	return "ok: " + result, nil
}

// lostMembers lists the members of a JSON object that are null or "" in after, but not in before.
func lostMembers(before, after []byte) string {
	var was, is map[string]any
	if json.Unmarshal(before, &was) != nil || json.Unmarshal(after, &is) != nil {
		return ""
	}
	empty := func(value any) bool { return value == nil || value == "" }
	lost := slices.DeleteFunc(slices.Sorted(maps.Keys(is)), func(name string) bool { return !empty(is[name]) || empty(was[name]) })
	return strings.Join(lost, ", ")
}

// checkMark says whether the service marks its responses with Onced-Ledger. The gateway relies on a
// service that does, so that one must also handle the fingerprint and the gateway's probe.
func (t *check) checkMark(ctx context.Context) (string, error) {
	switch {
	case !t.marks && !t.ran.marked:
		return "note: the service does not mark its responses with Onced-Ledger, so the gateway records a 500 that follows a charge as final. Upgrade ledger.sql and the onced package, or set unknown: [500, 502, 504] on the route", nil
	case !t.ran.marked:
		return "", fmt.Errorf("the outcome check has the header Onced-Ledger, but the response to %s %s has not: the gateway would count that path as unprotected. Send the ledger's response with all its headers", t.Method, t.RequestURL.Path)
	case !t.marks:
		return "", fmt.Errorf("the response to %s %s has the header Onced-Ledger, but the outcome check has not: the gateway would record a 500 that follows a charge as final. Send the ledger's response with all its headers", t.Method, t.RequestURL.Path)
	}
	t.Operation, t.fingerprint = t.ranAs, Request{Body: []byte(rand.Text())}.fingerprint()
	response, err := t.ask(ctx, nextFence+1)
	if err != nil {
		return "", err
	}
	if response.outcome != "none" {
		return "", fmt.Errorf("an outcome check with another Onced-Fingerprint than the stored request's got Onced-Outcome %q, and not none: a customer who reuses an expired key could get the receipt of the old purchase. Store the fingerprint with the operation, and compare it", response.outcome)
	}
	t.Operation, t.fingerprint = strings.Repeat("0", 32), "none"
	if response, err = t.ask(ctx, 1); err != nil {
		return "", err
	}
	if response.outcome != "none" || !response.marked {
		return "", errors.New("the gateway's probe did not get Onced-Outcome: none with Onced-Ledger. It is an outcome check for the operation of all zeros, with Onced-Fingerprint: none. Treat it like any other operation that has no row")
	}
	return "ok: the service marks its responses with Onced-Ledger and compares fingerprints, so the route does not need the unknown setting", nil
}
