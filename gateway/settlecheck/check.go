// Package settlecheck tests a service against the ledger's protocol, for `onced settle check`.
//
// The check plays the gateway (see docs/gateway/ledger.md). It sends requests, which do work, and outcome
// checks. Both carry an operation (the work's id) and a fencing token (the attempt's number).
// Its messages take a payment as the example: a card is charged, and a row is stored (the booking).
package settlecheck

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"
)

// Config says how to reach the service, and which requests to try it with.
type Config struct {
	Client *http.Client
	// Explain words an error of Client, in a request to addr, for the user.
	Explain func(ctx context.Context, addr string, err error) error

	OutcomeURL    *url.URL    // where the outcome checks go
	OutcomeHeader http.Header // their headers, besides those of the attempt

	Method     string
	RequestURL *url.URL
	Request    Request  // one that succeeds
	Failing    *Request // one that does its work and then fails, or nil

	Operation   string        // the first operation, which the service must not have seen
	NotRecorded []int         // further statuses that release the key
	MaxBody     int64         // of a response
	Wait        time.Duration // for outcome checks to finish a request that failed or was interrupted
}

type Request struct {
	Header http.Header
	Body   []byte
}

// fingerprint stands in for the gateway's hash of a request. A service only compares such hashes.
func (r Request) fingerprint() string { return fmt.Sprintf("%x", sha256.Sum256(r.Body)) }

// check is the state of one Run.
type check struct {
	Config                       // Operation is the current one: see nextOperation
	fingerprint string           // for Onced-Fingerprint: that of the current operation's request
	marks       bool             // the first outcome check had Onced-Ledger
	step        string           // the name of the current step of Run, for errors
	ran         *serviceResponse // the service's response to the attempt that ran
	ranAs       string           // the operation of that attempt
	askTook     time.Duration    // how long an outcome check takes
	slow        bool             // requests take long enough to ask about them meanwhile
	toCount     []string         // for each operation, how many charges the user should find
}

// Run prints a line for each requirement: the service meets it, or why that was not tried. It fails
// at the first one that the service does not meet.
func Run(ctx context.Context, cfg Config, out io.Writer) error {
	t := &check{Config: cfg, fingerprint: cfg.Request.fingerprint()}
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
		line, err := step.try(ctx)
		if err != nil {
			return err
		}
		fmt.Fprintln(out, line)
	}
	fmt.Fprintln(out, "left to you: this check cannot see the service's own tables. Count the charges and the bookings of each Onced-Operation there:")
	for _, line := range t.toCount {
		fmt.Fprintln(out, line)
	}
	_, err := fmt.Fprintln(out, "left to you: a crash. Kill your service in the middle of a request, start it again, and retry through the gateway: there must be one charge and one booking")
	return err
}

// expect notes how many charges the user should find for the current operation, such as "one".
func (t *check) expect(times string) {
	t.toCount = append(t.toCount, "  "+t.Operation+"  "+times)
}
