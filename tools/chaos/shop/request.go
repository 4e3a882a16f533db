//go:build linux

package shop

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// What a customer learns from a response: mostly its status and problem type. The summary of a run
// counts these.
const (
	noResponse        = "no response"
	sold              = "201"
	unauthorized      = "401"
	declined          = "402"
	failed            = "500"
	samePurchase      = "409 same-request"
	blocked           = "409 outcome-unknown"
	completed         = "409 completed"
	credentialChanged = "409 credential-changed"
	cancelled         = "cancelled"
)

// cancellation is the body of a request to protocol.CancelPath.
var cancellation = map[string]string{"method": http.MethodPost, "path": "/charges"}

// response is what a customer got.
type response struct {
	got       string // one of the constants above, or another status and problem type
	operation string // of an earlier request for the same purchase, if this one was refused for that
	body      string
}

// post sends body as JSON to one of the gateways, and hangs up after timeout. header has
// alternating names and values. Empty values are left out.
func (s *site) post(ctx context.Context, path string, body any, timeout time.Duration, header ...string) response {
	text, _ := json.Marshal(body) // these values can always be encoded
	ctx, hangUp := context.WithTimeout(ctx, timeout)
	defer hangUp()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+s.gateways[rand.IntN(len(s.gateways))]+path, bytes.NewReader(text))
	if err != nil {
		return response{got: err.Error()}
	}
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		if header[i+1] != "" {
			r.Header.Set(header[i], header[i+1])
		}
	}
	if withPercent(50) {
		r.Header.Set("Prefer", "wait=2")
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		return response{got: noResponse}
	}
	defer res.Body.Close()
	if text, err = io.ReadAll(res.Body); err != nil {
		return response{got: noResponse}
	}
	var fields struct{ Type, State, Operation string }
	_ = json.Unmarshal(text, &fields) // not every response has a body
	if res.StatusCode == http.StatusOK && fields.State == cancelled {
		return response{got: cancelled}
	}
	return response{strings.TrimSpace(fmt.Sprint(res.StatusCode, " ", strings.TrimPrefix(fields.Type, protocol.ProblemType))), fields.Operation, string(text)}
}

// event describes a request for the report. Its times count from the begin of the purchase.
func event(purchaseBegan, sentAt time.Time, request, got string) string {
	return fmt.Sprintf("%v to %v: %s: %s", sentAt.Sub(purchaseBegan).Round(time.Millisecond), time.Since(purchaseBegan).Round(time.Millisecond), request, got)
}
