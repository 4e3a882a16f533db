package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/shed"
)

func TestACommandPrintsTheRetryAfterThatItSaysToObey(t *testing.T) {
	for ending, p := range map[string]*protocol.Problem{
		"(503). Retry-After is 7 s": respond.ProblemOf(&shed.Refusal{RetryAfter: 7 * time.Second}),
		"(503)":                     protocol.Unavailable, // its detail does not speak of the header
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { p.Write(w) }))
		defer s.Close()
		_, _, err := operate(t, nil, "resource", "create", "k", "--data", "{}", "--addr", s.URL)
		if err == nil || !strings.HasSuffix(err.Error(), ending) {
			t.Errorf("it says %v, which should end in %s", err, ending)
		}
	}
}
