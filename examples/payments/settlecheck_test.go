package main

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/gateway/settlecheck"
	"github.com/onced/onced/internal/tests/virtual"
)

// `onced settle check` schedules its outcome checks by the duration of the first charge. Only in virtual
// time are they sure to arrive during a charge. The tests of examples/ledger run the command itself.
func TestTheServicePassesEveryStepOfSettleCheck(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		http.DefaultClient.Transport = virtual.Transport(t) // the service calls the provider with it
		t.Cleanup(func() { http.DefaultClient.Transport = nil })
		charges := &url.URL{Scheme: "http", Host: newRig(t).server.Listener.Addr().String(), Path: "/charges"}
		payWith := func(card string) settlecheck.Request {
			return settlecheck.Request{Header: http.Header{}, Body: []byte(`{"amount":4200,"card":"` + card + `"}`)}
		}
		var out strings.Builder
		err := settlecheck.Run(t.Context(), settlecheck.Config{
			Client:        http.DefaultClient,
			Explain:       func(_ context.Context, _ string, err error) error { return err },
			OutcomeURL:    charges.JoinPath("outcome"),
			OutcomeHeader: http.Header{},
			Method:        http.MethodPost,
			RequestURL:    charges,
			Request:       payWith("tok_slow"),
			Failing:       new(payWith("tok_fails")),
			Operation:     "op",
			MaxBody:       maxBody,
			Wait:          time.Minute,
		}, &out)
		if steps, _, _ := strings.Cut(out.String(), "left to you"); err != nil || strings.Count(steps, "ok: ") != strings.Count(steps, "\n") {
			t.Errorf("not every step is ok: %v\n%s", err, &out)
		}
	})
}
