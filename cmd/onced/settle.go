package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// settleCmd has the commands for developers of a service. If a request gets no answer, its outcome
// is unknown, and the gateway can ask the service what became of it (setting settle).
type settleCmd struct {
	Check settleCheckCmd `cmd:"" help:"Test a service's outcome check endpoint against the protocol. Use a test instance: the command sends up to six real requests that the service executes."`
}

type settleCheckCmd struct {
	URL              string        `arg:"" help:"URL of the outcome check endpoint, such as http://127.0.0.1:9900/charges/outcome."`
	Path             string        `required:"" help:"Path of a test request that has a side effect, such as /charges." placeholder:"PATH"`
	Method           string        `default:"POST" help:"HTTP method of the test request."`
	Header           []string      `sep:"none" help:"Header of the test request. Repeat the flag for several headers." placeholder:"NAME:VALUE"`
	Body             string        `help:"Body of the test request. Use @FILE to read it from a file, or @- for standard input."`
	FailingHeader    []string      `sep:"none" help:"Header that makes your test instance do the work and then respond with an error such as 500. Repeat the flag for several headers." placeholder:"NAME:VALUE"`
	FailingBody      string        `help:"Request body that makes your test instance do the work and then respond with an error, such as a body with a special test card. It must fail only once, so that an outcome check can finish the work." placeholder:"BODY"`
	Operation        string        `help:"Operation ID to send in Onced-Operation. The service must not have seen it before. Default: a random ID." placeholder:"NAME"`
	SettleHeader     string        `help:"Name of the header with a shared secret that authenticates outcome checks, as in the route's settle-header." placeholder:"NAME"`
	SettleHeaderFile string        `type:"path" help:"File that contains the value of the header named in --settle-header." placeholder:"FILE"`
	SettleRepeat     []string      `help:"Headers of the test request to include in outcome checks, as in the route's settle-repeat. Include Host if the route's namespace uses the host." placeholder:"NAME"`
	NotRecorded      []int         `help:"Additional response statuses that release the key, as in the route's not-recorded." placeholder:"STATUS"`
	Timeout          time.Duration `default:"10s" help:"Timeout for each request to the service."`
	Wait             time.Duration `default:"30s" help:"How long outcome checks may take to finish a request that failed or was interrupted."`
}

// The check plays the gateway (see docs/ledger-protocol.md). It sends requests, which do work, and questions
// about their outcome. Both carry an operation (the work's id) and a fence (the attempt's number).
// Its messages take a payment as the example: a card is charged, and a row is stored (the booking).
//
// The check first asks about fence 2, which it has not sent yet. The service must answer "none".
// Then the check sends fence 2, as if it were delayed: the service must refuse it. Fence 3 must run.
const (
	firstFence = 2
	nextFence  = 3
)

type serviceAnswer struct {
	status  int
	header  http.Header
	body    []byte
	outcome string    // Onced-Outcome
	marked  bool      // it has Onced-Ledger
	at      time.Time // when it was complete
	took    time.Duration
}

// sample is a request to try the service with.
type sample struct {
	header http.Header
	body   []byte
}

// fingerprint stands in for the gateway's hash of a request. A service only compares such hashes.
func (s sample) fingerprint() string { return fmt.Sprintf("%x", sha256.Sum256(s.body)) }

// settleCheck is one run of `onced settle check`.
type settleCheck struct {
	*settleCheckCmd // the flags. Operation is the current one: see nextOperation
	client          *http.Client
	askURL          *url.URL    // where the questions go
	workURL         *url.URL    // where the requests go
	askHeader       http.Header // for questions: --settle-header, and those of --settle-repeat
	request         sample
	failing         *sample        // nil without --failing-header and --failing-body
	fingerprint     string         // for Onced-Fingerprint: that of the current operation's request
	marks           bool           // the first outcome check had Onced-Ledger
	step            string         // the name of the current step of Run, for errors
	ran             *serviceAnswer // the service's answer to the attempt that ran
	ranAs           string         // the operation of that attempt
	askTook         time.Duration  // how long a question takes
	slow            bool           // requests take long enough to ask about them meanwhile
	toCount         []string       // for each operation, how many charges the user should find
}

// errCredential ends the check, since a refused request shows nothing about the rules.
var errCredential = errors.New("your token is missing, has expired or lacks permission for this path")

// Run prints a line for each requirement: the service meets it, or why that was not tried. It fails
// at the first one that the service does not meet.
func (c *settleCheckCmd) Run(s *session) error {
	t, err := c.newCheck(s)
	if err != nil {
		return err
	}
	for _, step := range []struct {
		name string
		try  func(context.Context) (string, error)
	}{
		{"the outcome check for an unknown operation", t.askAboutUnseen},
		{"the delayed attempt", t.sendLateAttempt},
		{"the next attempt", t.sendNextAttempt},
		{"the outcome check for the completed attempt", t.askAboutFinished},
		{"an outcome check during an in-flight request", t.askWhileRunning},
		{"the outcome check for an interrupted request", t.askAfterHangUp},
		{"the request that fails", t.askAfterFailure},
		{"the Onced-Ledger header", t.checkMark},
	} {
		t.step = step.name
		line, err := step.try(s.ctx)
		if err != nil {
			return err
		}
		fmt.Fprintln(s.stdout, line)
	}
	fmt.Fprintln(s.stdout, "left to you: this check cannot see the service's own tables. Count the charges and the bookings of each Onced-Operation there:")
	for _, line := range t.toCount {
		fmt.Fprintln(s.stdout, line)
	}
	return s.printf("left to you: a crash. Kill your service in the middle of a request, start it again, and retry through the gateway: there must be one charge and one booking\n")
}

// expect notes how many charges the user should find for the current operation, such as "one".
func (t *settleCheck) expect(times string) {
	t.toCount = append(t.toCount, "  "+t.Operation+"  "+times)
}

func (c *settleCheckCmd) newCheck(s *session) (*settleCheck, error) {
	t := &settleCheck{settleCheckCmd: c}
	var err error
	if t.askURL, err = url.Parse(c.URL); err != nil || t.askURL.Host == "" || t.askURL.Scheme != "http" && t.askURL.Scheme != "https" {
		return nil, fmt.Errorf("%q is not the URL of a service, such as http://127.0.0.1:9900/charges/outcome", c.URL)
	}
	if t.workURL, err = t.askURL.Parse(c.Path); err != nil || !strings.HasPrefix(c.Path, "/") || t.workURL.Host != t.askURL.Host {
		return nil, fmt.Errorf("--path %q is not a path, such as /charges", c.Path)
	}
	if c.Timeout <= 0 {
		return nil, fmt.Errorf("--timeout %v: use more than 0s", c.Timeout)
	}
	if (c.SettleHeader == "") != (c.SettleHeaderFile == "") {
		return nil, errors.New("--settle-header and --settle-header-file must be set together")
	}
	if t.askHeader, err = gateway.CheckHeader(gateway.Settings{SettleHeader: c.SettleHeader, SettleHeaderFile: c.SettleHeaderFile}); err != nil {
		return nil, err
	}
	if t.request.header, err = parseHeaders(c.Header); err != nil {
		return nil, err
	}
	if err := t.repeatHeaders(); err != nil {
		return nil, err
	}
	if t.request.body, err = readArgument(c.Body, s.stdin); err != nil {
		return nil, err
	}
	if len(c.FailingHeader) > 0 || c.FailingBody != "" {
		more, err := parseHeaders(c.FailingHeader)
		if err != nil {
			return nil, err
		}
		t.failing = &sample{t.request.header.Clone(), t.request.body}
		maps.Copy(t.failing.header, more)
		if c.FailingBody != "" {
			if t.failing.body, err = readArgument(c.FailingBody, s.stdin); err != nil {
				return nil, err
			}
		}
	}
	c.Operation = cmp.Or(c.Operation, rand.Text())
	t.fingerprint = t.request.fingerprint()
	t.askHeader.Set("Onced-Method", c.Method)
	t.askHeader.Set("Onced-Path", t.workURL.EscapedPath())
	t.client = directClient(nil)
	t.client.Timeout = c.Timeout
	return t, nil
}

// repeatHeaders gives the request Host and X-Forwarded-…, as the gateway does. Then it copies the
// headers of --settle-repeat from the request to the questions.
func (t *settleCheck) repeatHeaders() error {
	settings := gateway.Defaults.Default // a made-up route, so that the gateway's own code checks the flags
	settings.Settle, settings.SettleRepeat, settings.SettleHeader, settings.SettleHeaderFile = "/", t.SettleRepeat, t.SettleHeader, t.SettleHeaderFile
	if err := settings.Validate().Err(); err != nil {
		return fmt.Errorf("--%w", err)
	}
	h := t.request.header
	h.Set("Host", cmp.Or(h.Get("Host"), t.workURL.Host))
	h.Set("X-Forwarded-Host", cmp.Or(h.Get("X-Forwarded-Host"), h.Get("Host")))
	h.Set("X-Forwarded-Proto", cmp.Or(h.Get("X-Forwarded-Proto"), t.workURL.Scheme))
	for _, name := range settings.RepeatedHeaders() {
		if h[name] == nil {
			return fmt.Errorf("--settle-repeat %s: the request has no such header: pass it with --header", name)
		}
		t.askHeader[name] = h[name]
	}
	return nil
}

// repeatHint says what to do if the question does not reach the tenant of the request.
const repeatHint = "If the service needs headers of the request, such as Host, X-Forwarded-Proto or a tenant header, pass each with --header and name it in --settle-repeat. Name it in the route's settle-repeat too, unless the payment preset already repeats it"

// nextOperation continues with an operation that the service has not seen: a hash of the last one.
func (t *settleCheck) nextOperation() { t.Operation = fsm.Key{Namespace: t.Operation}.Operation() }

// send sends a request to the service, with the headers that the gateway would set.
func (t *settleCheck) send(ctx context.Context, method string, at *url.URL, what sample, fence int) (*serviceAnswer, error) {
	r, err := http.NewRequestWithContext(ctx, method, at.String(), bytes.NewReader(what.body))
	if err != nil {
		return nil, fmt.Errorf("make request: %w", err)
	}
	r.Header = what.header.Clone()
	r.Host = cmp.Or(r.Header.Get("Host"), r.Host) // net/http does not send the header of that name
	r.Header.Set("Onced-Operation", t.Operation)
	r.Header.Set("Onced-Fence", strconv.Itoa(fence))
	r.Header.Set("Onced-Attempt", "1")
	r.Header.Set("Onced-Fingerprint", t.fingerprint)
	sent := time.Now()
	res, err := t.client.Do(r)
	var answer []byte
	if err == nil {
		defer res.Body.Close()
		answer, err = io.ReadAll(io.LimitReader(res.Body, maxBody+1))
	}
	if err != nil {
		return nil, fmt.Errorf("%s (%s %s): %w", t.step, method, at.Path, askError(ctx, at.Host, err))
	}
	outcome := strings.Join(res.Header.Values("Onced-Outcome"), ", ")
	_, marked := res.Header[rules.LedgerHeader]
	return &serviceAnswer{res.StatusCode, res.Header, answer, outcome, marked, time.Now(), time.Since(sent)}, nil
}

// ask asks the service what became of the attempt with this fence. The service answers with the
// header Onced-Outcome: none if nothing was done, the status of its response if it was, or pending
// if it does not know yet.
func (t *settleCheck) ask(ctx context.Context, fence int) (*serviceAnswer, error) {
	a, err := t.send(ctx, http.MethodPost, t.askURL, sample{header: t.askHeader}, fence)
	if err != nil {
		return nil, err
	}
	return a, t.checkUsable(a, fence)
}

// askUntilKnown repeats the outcome check, as the gateway does, until it reports the outcome of the
// request, which has failed or was interrupted. A check may fail with a 5xx while it repeats the work.
func (t *settleCheck) askUntilKnown(ctx context.Context, request string) (*serviceAnswer, error) {
	end := time.Now().Add(t.Wait)
	for pause := 100 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		a, err := t.send(ctx, http.MethodPost, t.askURL, sample{header: t.askHeader}, firstFence)
		if err != nil {
			return nil, err
		}
		if a.status < http.StatusInternalServerError {
			if err := t.checkUsable(a, firstFence); err != nil {
				return nil, err
			}
			if _, err := strconv.Atoi(a.outcome); err == nil || a.outcome == "none" {
				return a, nil
			}
		}
		if !time.Now().Before(end) {
			return nil, fmt.Errorf(`the service has not finished %s after %v, so after a crash a charged card would never be booked. The last outcome check got status %d, Onced-Outcome %q and the body %s. Look for these causes in the service's log:
  repeat_for is not set, so the ledger never repeats the charge
  the outcome check does not charge and book when the row is begun
  charge or book needs the session, the user or the body, which an outcome check does not have: put them into the input
  the test request fails every time, and not only once
  the service needs longer: raise --wait`, request, t.Wait, a.status, a.outcome, excerpt(a.body, 0))
		}
		sleep(ctx, min(pause, time.Until(end)))
	}
}

// checkUsable returns an error if the gateway would ignore this response to an outcome check.
func (t *settleCheck) checkUsable(a *serviceAnswer, fence int) error {
	switch exactPath := rules.SlashRedirect(t.askURL.Path, a.status, a.header); {
	case exactPath != "":
		return fmt.Errorf("the service redirects the outcome check to a path that differs only by a trailing slash: use %s, here and in the route's settle", exactPath)
	case wire.Refused(a.status):
		return fmt.Errorf("the service responded to the outcome check with %d: the gateway does not send the client's token in outcome checks. Allow POST %s without a token, or verify a shared secret there and pass it with --settle-header and --settle-header-file", a.status, t.askURL.Path)
	case a.status == http.StatusBadRequest, a.status/100 == 3:
		return fmt.Errorf("the service responded to the outcome check with %d, not 200. %s", a.status, repeatHint)
	case a.status != http.StatusOK:
		return fmt.Errorf("the service responded to the outcome check with %d: respond to POST %s with 200 whatever the outcome is, and pass the URL of the service, not of its gateway. Other statuses are ignored, because a proxy in front of the service could have sent them", a.status, t.askURL.Path)
	}
	if got := strings.Join(a.header.Values("Onced-Fence"), ", "); got != strconv.Itoa(fence) {
		return fmt.Errorf("the response to the outcome check has Onced-Fence %q, and not %q: copy that header from the outcome check. It proves that the response belongs to this check, and did not come from a catch-all page or a cache", got, strconv.Itoa(fence))
	}
	return nil
}

// run sends the request itself, as an attempt with this fence.
func (t *settleCheck) run(ctx context.Context, what sample, fence int) (*serviceAnswer, error) {
	what.header = what.header.Clone()
	what.header.Set("Idempotency-Key", "settle-check-"+t.Operation)
	a, err := t.send(ctx, t.Method, t.workURL, what, fence)
	if err == nil && wire.Refused(a.status) {
		return nil, fmt.Errorf("the service responded to %s %s with %d: %w. Use --header to pass a token that stays valid for the whole check", t.Method, t.workURL.Path, a.status, errCredential)
	}
	return a, err
}

// keyIsFree reports whether the key is free after this answer, so that a retry runs.
func (t *settleCheck) keyIsFree(a *serviceAnswer) bool {
	if a.marked { // the route's lists of statuses do not apply
		return rules.Decide(rules.Facts{Settles: true, Status: a.status, Header: a.header}) == rules.Release
	}
	return rules.Answers{NotRecorded: t.NotRecorded}.MeaningOf(a.status, a.header) == rules.NothingDone
}

// isFinal reports whether a gateway may record an error without an outcome check. It does not if, for
// example, an error handler has turned the ledger's 408 into a 400.
func (t *settleCheck) isFinal(a *serviceAnswer) bool {
	facts := rules.Facts{Settles: true, Status: a.status, Header: a.header, Probe: rules.ProbeUnmarked}
	if t.marks {
		facts.Probe = rules.ProbeMarked
	}
	return rules.Decide(facts).Records()
}

// byteaAsText matches PostgreSQL's text form of the type bytea, which some drivers do not decode.
var byteaAsText = regexp.MustCompile(`^\\x([0-9a-f]{2})*$`)

func (t *settleCheck) askAboutUnseen(ctx context.Context) (string, error) {
	a, err := t.ask(ctx, firstFence)
	if err != nil {
		return "", err
	}
	if got := a.outcome; got != "none" {
		return "", fmt.Errorf("for an operation that it has never seen, the service reported Onced-Outcome %q: store the check's Onced-Fence, reject later attempts with that or a lower fencing token, and then report none. Otherwise the key stays blocked", got)
	}
	t.marks = a.marked
	return "ok: for an operation that it has never seen, the service reports that nothing was done", nil
}

func (t *settleCheck) sendLateAttempt(ctx context.Context) (string, error) {
	a, err := t.run(ctx, t.request, firstFence)
	switch {
	case err != nil:
		return "", err
	case a.status < http.StatusBadRequest:
		return "", fmt.Errorf("the service reported that nothing was done, and then executed the delayed attempt (%d), so the work would be done twice. Before the work, read the fencing token that the outcome check stored for the operation, and reject every Onced-Fence up to that value. %s", a.status, repeatHint)
	case !t.keyIsFree(a):
		return "", fmt.Errorf("the delayed attempt was rejected with %d, which the gateway records as the final response: reject it with 503 and Retry-After, so that a retry runs. If the test request itself is invalid, correct --path, --body and --header", a.status)
	}
	return fmt.Sprintf("ok: the delayed attempt is rejected with a status that releases the key (%d)", a.status), nil
}

func (t *settleCheck) sendNextAttempt(ctx context.Context) (string, error) {
	a, err := t.run(ctx, t.request, nextFence)
	switch {
	case err != nil:
		return "", err
	case t.keyIsFree(a):
		return "", fmt.Errorf("the next attempt, with a higher Onced-Fence, is rejected too (%d), so the request would never run. Reject only fencing tokens up to the one in the outcome check", a.status)
	case a.status >= http.StatusBadRequest:
		return "", fmt.Errorf("the next attempt failed with %d: pass a request that succeeds, with --path, --body and --header", a.status)
	case byteaAsText.Match(a.body):
		return "", fmt.Errorf("the next attempt got the body %s, which is PostgreSQL's hex form of bytea: decode the ledger's column body before you send it", excerpt(a.body, 0))
	}
	t.ran, t.ranAs = a, t.Operation
	t.expect("one")
	return fmt.Sprintf("ok: the next attempt runs (%d), with the body %s", a.status, excerpt(a.body, 0)), nil
}

func (t *settleCheck) askAboutFinished(ctx context.Context) (string, error) {
	a, err := t.ask(ctx, nextFence)
	if err != nil {
		return "", err
	}
	t.askTook = a.took
	switch got, want := a.outcome, strconv.Itoa(t.ran.status); {
	case got == "none":
		return "", errors.New("for the completed attempt, the service reports that nothing was done, so the work would be done twice. Store the operation in the same transaction as the work. " + repeatHint)
	case got != want:
		return "", fmt.Errorf("for the completed attempt, the service reported Onced-Outcome %q, and not %q: store the response status together with the work, or the key stays blocked", got, want)
	case !bytes.Equal(a.body, t.ran.body):
		request, question := excerpts(t.ran.body, a.body)
		return "", fmt.Errorf("for the completed attempt, the outcome check returned a different body than the original response. Store the response as bytes and return exactly those, because retries receive them:\n  original response: %s\n  outcome check:     %s", request, question)
	case a.header.Get("Content-Type") != t.ran.header.Get("Content-Type"):
		return "", fmt.Errorf("for the completed attempt, the outcome check returned Content-Type %q, and not %q: return the headers of the original response", a.header.Get("Content-Type"), t.ran.header.Get("Content-Type"))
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
// would get the same answer later, and after "none" it lets a retry run. So the service may only
// answer "none" if it then refuses the request that it works on.
func (t *settleCheck) askWhileRunning(ctx context.Context) (string, error) {
	const clearlyLater = 100 * time.Millisecond // more than a busy machine delays an answer
	askedDuringWork := 0
	for part := range 3 {
		t.nextOperation()
		var ran *serviceAnswer
		var failed error
		sent, ended := time.Now(), make(chan struct{})
		go func() {
			defer close(ended)
			ran, failed = t.run(ctx, t.request, firstFence)
		}()
		select {
		case <-time.After(t.ran.took * time.Duration(part+1) / 4):
		case <-ended:
		}
		asked := time.Now()
		a, err := t.ask(ctx, firstFence)
		<-ended
		switch {
		case err != nil || failed != nil:
			return "", cmp.Or(failed, err)
		case a.outcome == "none" && !t.keyIsFree(ran):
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
		// Did the question arrive during the work? "pending" proves it. Some services hold the question
		// until the work ends instead. Then the proof is that the request ended well after it was asked.
		if a.outcome == "pending" || ran.at.Sub(asked) > t.askTook+clearlyLater {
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
func (t *settleCheck) askAfterHangUp(ctx context.Context) (string, error) {
	const untried = "not tried: an outcome check after the connection of an in-flight request is closed, for the same reason"
	if !t.slow {
		return untried, nil
	}
	t.nextOperation()
	cut, cancel := context.WithTimeout(ctx, t.ran.took/2)
	defer cancel()
	t.expect("at most one")
	switch _, err := t.run(cut, t.request, firstFence); {
	case err == nil:
		return untried, nil // the answer came before the hang-up
	case errors.Is(err, errCredential), cut.Err() == nil: // it failed before the hang-up
		return "", err
	}
	a, err := t.askUntilKnown(ctx, "a request whose connection was closed mid-flight")
	if err != nil {
		return "", err
	}
	if a.outcome == "none" {
		return "warning: after a request's connection was closed mid-flight, the service reports that nothing was done. That is correct only if all of the work was rolled back: if a card was charged, it is charged again", nil
	}
	return fmt.Sprintf("ok: after a request's connection was closed mid-flight, the service reports its outcome (%s)", a.outcome), nil
}

// askAfterFailure drives a request that did its work and then failed to its end. That is how a service
// recovers from a crash: the outcome check must finish the payment, without the request's body or session.
func (t *settleCheck) askAfterFailure(ctx context.Context) (string, error) {
	if t.failing == nil {
		return "not tried: an error after the work was done, so nothing shows that the service recovers from a crash. Make your test instance charge a card and then fail once for a special request, and describe that request with --failing-body or --failing-header", nil
	}
	t.nextOperation()
	t.fingerprint = t.failing.fingerprint()
	ran, err := t.run(ctx, *t.failing, firstFence)
	if err != nil {
		return "", err
	}
	if ran.status < http.StatusBadRequest || t.keyIsFree(ran) {
		return "", fmt.Errorf("the request of --failing-body and --failing-header got status %d: it has to do the work and then fail, with an error such as 500", ran.status)
	}
	if mark := ran.header.Get(rules.LedgerHeader); ran.status >= http.StatusInternalServerError && (mark == "1" || mark == strconv.Itoa(ran.status)) {
		return "", fmt.Errorf("the request that failed got %d with Onced-Ledger: %s. A gateway may record a marked response as final, and the charge is then never booked. After an error, the ledger must respond with 408 and Onced-Ledger: 408", ran.status, mark)
	}
	if ran.status < http.StatusInternalServerError && t.isFinal(ran) {
		return "", fmt.Errorf("the request of --failing-body and --failing-header got the final status %d. If it has charged the card, the customer takes that for a decline, and pays again: respond with 408 after any error of the payment provider that is not a definite refusal. If the card was really declined, pass a request that does the work and then fails", ran.status)
	}
	request := fmt.Sprintf("a request that did its work and then failed (%d)", ran.status)
	a, err := t.askUntilKnown(ctx, request)
	if err != nil {
		return "", err
	}
	if a.outcome == "none" {
		return "", fmt.Errorf("for %s, the service reports that nothing was done, so the work would be done twice. Commit the operation as begun before the work starts", request)
	}
	result := fmt.Sprintf("for %s, the outcome check returns %s with the body %s", request, a.outcome, excerpt(a.body, 0))
	if status, _ := strconv.Atoi(a.outcome); status >= http.StatusBadRequest {
		return "", fmt.Errorf("%s: the customer is charged, but gets an error, and pays again. Repeat the charge with the same idempotency key, and book it. An outcome check has no session, so put the user into the input", result)
	}
	t.expect("one")
	if lost := lostMembers(t.ran.body, a.body); lost != "" {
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
func (t *settleCheck) checkMark(ctx context.Context) (string, error) {
	switch {
	case !t.marks && !t.ran.marked:
		return "note: the service does not mark its responses with Onced-Ledger, so the gateway records a 500 that follows a charge as final. Upgrade ledger.sql and the onced package, or set unknown: [500, 502, 504] on the route", nil
	case !t.ran.marked:
		return "", fmt.Errorf("the outcome check has the header Onced-Ledger, but the response to %s %s has not: the gateway would count that path as unprotected. Send the ledger's response with all its headers", t.Method, t.workURL.Path)
	case !t.marks:
		return "", fmt.Errorf("the response to %s %s has the header Onced-Ledger, but the outcome check has not: the gateway would record a 500 that follows a charge as final. Send the ledger's response with all its headers", t.Method, t.workURL.Path)
	}
	t.Operation, t.fingerprint = t.ranAs, sample{body: []byte(rand.Text())}.fingerprint()
	a, err := t.ask(ctx, nextFence+1)
	if err != nil {
		return "", err
	}
	if a.outcome != "none" {
		return "", fmt.Errorf("an outcome check with another Onced-Fingerprint than the stored request's got Onced-Outcome %q, and not none: a customer who reuses an expired key could get the receipt of the old purchase. Store the fingerprint with the operation, and compare it", a.outcome)
	}
	t.Operation, t.fingerprint = strings.Repeat("0", 32), "none"
	if a, err = t.ask(ctx, 1); err != nil {
		return "", err
	}
	if a.outcome != "none" || !a.marked {
		return "", errors.New("the gateway's probe did not get Onced-Outcome: none with Onced-Ledger. It is an outcome check for the operation of all zeros, with Onced-Fingerprint: none. Treat it like any other operation that has no row")
	}
	return "ok: the service marks its responses with Onced-Ledger and compares fingerprints, so the route does not need the unknown setting", nil
}
