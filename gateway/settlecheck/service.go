package settlecheck

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/protocol"
)

// This file sends requests and outcome checks, and reads their responses as a gateway would.

type serviceResponse struct {
	status  int
	header  http.Header
	body    []byte
	outcome string    // Onced-Outcome
	marked  bool      // it has Onced-Ledger
	at      time.Time // when it was complete
	took    time.Duration
}

// errCredential ends the check, since a refused request shows nothing about the rules.
var errCredential = errors.New("your token is missing, has expired or lacks permission for this path")

// repeatHint says what to do if the outcome check does not reach the tenant of the request.
const repeatHint = "If the service needs headers of the request, such as Host, X-Forwarded-Proto or a tenant header, pass each with --header and name it in --settle-repeat. Name it in the route's settle-repeat too, unless the payment preset already repeats it"

// nextOperation continues with an operation that the service has not seen: a hash of the last one.
func (t *check) nextOperation() { t.Operation = fsm.Key{Namespace: t.Operation}.Operation() }

// send sends a request to the service, with the headers that the gateway would set.
func (t *check) send(ctx context.Context, method string, at *url.URL, what Request, fence int) (*serviceResponse, error) {
	r, err := http.NewRequestWithContext(ctx, method, at.String(), bytes.NewReader(what.Body))
	if err != nil {
		return nil, fmt.Errorf("make request: %w", err)
	}
	r.Header = what.Header.Clone()
	r.Host = cmp.Or(r.Header.Get("Host"), r.Host) // net/http does not send the header of that name
	r.Header.Set(protocol.OperationHeader, t.Operation)
	r.Header.Set(protocol.FenceHeader, strconv.Itoa(fence))
	r.Header.Set(protocol.AttemptHeader, "1")
	r.Header.Set(protocol.FingerprintHeader, t.fingerprint)
	sent := time.Now()
	res, err := t.Client.Do(r)
	var response []byte
	if err == nil {
		defer res.Body.Close()
		response, err = io.ReadAll(io.LimitReader(res.Body, t.MaxBody+1))
	}
	if err != nil {
		return nil, fmt.Errorf("%s (%s %s): %w", t.step, method, at.Path, t.Explain(ctx, at.Host, err))
	}
	if res.Header.Get(protocol.LedgerHeader) == "1" {
		return nil, fmt.Errorf("%s (%s %s): %s", t.step, method, at.Path, protocol.MarkNamesNoStatus)
	}
	outcome := strings.Join(res.Header.Values(protocol.OutcomeHeader), ", ")
	_, marked := res.Header[protocol.LedgerHeader]
	return &serviceResponse{res.StatusCode, res.Header, response, outcome, marked, time.Now(), time.Since(sent)}, nil
}

// ask asks the service what became of the attempt with this fence.
func (t *check) ask(ctx context.Context, fence int) (*serviceResponse, error) {
	response, err := t.send(ctx, http.MethodPost, t.OutcomeURL, Request{Header: t.OutcomeHeader}, fence)
	if err != nil {
		return nil, err
	}
	return response, t.checkUsable(response, fence)
}

// askUntilKnown repeats the outcome check, as the gateway does, until it reports the outcome of the
// request, which has failed or was interrupted. A check may fail with a 5xx while it repeats the work.
func (t *check) askUntilKnown(ctx context.Context, request string) (*serviceResponse, error) {
	end := time.Now().Add(t.Wait)
	for pause := 100 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		response, err := t.send(ctx, http.MethodPost, t.OutcomeURL, Request{Header: t.OutcomeHeader}, firstFence)
		if err != nil {
			return nil, err
		}
		if response.status < http.StatusInternalServerError {
			if err := t.checkUsable(response, firstFence); err != nil {
				return nil, err
			}
			if _, known := protocol.OutcomeStatus(response.outcome); known || response.outcome == "none" {
				return response, nil
			}
		}
		if !time.Now().Before(end) {
			return nil, fmt.Errorf(`the service has not finished %s after %v, so after a crash a charged card would never be booked. The last outcome check got status %d, Onced-Outcome %q and the body %s. Look for these causes in the service's log:
  repeat_for is not set, so the ledger never repeats the charge
  the outcome check does not charge and book when the row is begun
  charge or book needs the session, the user or the body, which an outcome check does not have: put them into the input
  the test request fails every time, and not only once
  the service needs longer: raise --wait`, request, t.Wait, response.status, response.outcome, excerpt(response.body, 0))
		}
		holder.Sleep(ctx, min(pause, time.Until(end)))
	}
}

// checkUsable returns an error if the gateway would ignore this response to an outcome check.
func (t *check) checkUsable(response *serviceResponse, fence int) error {
	switch exactPath := protocol.SlashRedirect(t.OutcomeURL.Path, response.status, response.header); {
	case exactPath != "":
		return fmt.Errorf("the service redirects the outcome check to a path that differs only by a trailing slash: use %s, here and in the route's settle", exactPath)
	case httpserver.Refused(response.status):
		return fmt.Errorf("the service responded to the outcome check with %d: the gateway does not send the client's token in outcome checks. Allow POST %s without a token, or verify a shared secret there and pass it with --settle-header and --settle-header-file", response.status, t.OutcomeURL.Path)
	case response.status == http.StatusBadRequest, response.status/100 == 3:
		return fmt.Errorf("the service responded to the outcome check with %d, not 200. %s", response.status, repeatHint)
	case response.status != http.StatusOK:
		return fmt.Errorf("the service responded to the outcome check with %d: respond to POST %s with 200 whatever the outcome is, and pass the URL of the service, not of its gateway. Other statuses are ignored, because a proxy in front of the service could have sent them", response.status, t.OutcomeURL.Path)
	}
	if got := strings.Join(response.header.Values(protocol.FenceHeader), ", "); got != strconv.Itoa(fence) {
		return fmt.Errorf("the response to the outcome check has Onced-Fence %q, and not %q: copy that header from the outcome check. It proves that the response belongs to this check, and did not come from a catch-all page or a cache", got, strconv.Itoa(fence))
	}
	return nil
}

// run sends the request itself, as an attempt with this fence.
func (t *check) run(ctx context.Context, what Request, fence int) (*serviceResponse, error) {
	what.Header = what.Header.Clone()
	what.Header.Set(protocol.KeyHeader, "settle-check-"+t.Operation)
	response, err := t.send(ctx, t.Method, t.RequestURL, what, fence)
	if err == nil && httpserver.Refused(response.status) {
		return nil, fmt.Errorf("the service responded to %s %s with %d: %w. Use --header to pass a token that stays valid for the whole check", t.Method, t.RequestURL.Path, response.status, errCredential)
	}
	return response, err
}

// keyIsFree reports whether the key is free after this response, so that a retry runs.
func (t *check) keyIsFree(response *serviceResponse) bool {
	if response.marked { // the route's lists of statuses do not apply
		return protocol.Decide(protocol.Facts{Settles: true, Status: response.status, Header: response.header}) == protocol.Release
	}
	return protocol.ResponseRules{NotRecorded: t.NotRecorded}.MeaningOf(response.status, response.header) == protocol.NothingDone
}

// isFinal reports whether a gateway may record an error without an outcome check. It does not if, for
// example, an error handler has turned the ledger's 408 into a 400.
func (t *check) isFinal(response *serviceResponse) bool {
	facts := protocol.Facts{Settles: true, Status: response.status, Header: response.header, Probe: protocol.ProbeUnmarked}
	if t.marks {
		facts.Probe = protocol.ProbeMarked
	}
	return protocol.Decide(facts).Records()
}
