package api

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// TestAResponseThatIsTooLargeIsRecordedWithoutItsBody: so the holder of a claim can prevent a second
// run.
func TestAResponseThatIsTooLargeIsRecordedWithoutItsBody(t *testing.T) {
	s := newService(t)
	s.post("claim", "").wants(201)
	s.post("complete", `{"fence":1,"response":{"status":200,"body":"x","body_dropped":true}}`).wantsProblem(400, "bad-request")
	for range 2 {
		got := s.post("complete", `{"fence":1,"response":{"status":200,"body_dropped":true}}`).wants(200).json()["response"]
		if want := map[string]any{"status": 200.0, "headers": map[string]any{}, "body_dropped": true}; !reflect.DeepEqual(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	s.post("claim", "").wants(200).wantsHeader("Idempotent-Replayed", "true")
}

func TestARenewalIsForAsLongAsTheClaim(t *testing.T) {
	s := newService(t)
	s.post("claim", `{"lease":"10m"}`).wants(201)
	s.node.advance(time.Minute)
	if got, want := s.post("renew", `{"fence":1}`).wants(200).body, `{"lease_expires_at":"2023-11-14T22:24:20.000Z"}`; got != want {
		t.Errorf("renewed %s, want %s", got, want)
	}
}

// TestAFenceThatWouldNotBeSeenIsRefused: otherwise a removal could hit another record than
// intended.
func TestAFenceThatWouldNotBeSeenIsRefused(t *testing.T) {
	s := newService(t)
	s.post("claim", "").wants(201)
	s.post("complete", `{"fence":1,"response":{"status":200}}`).wants(200)
	s.send("DELETE", "/v1/keys/k?fence=", "").wantsProblem(400, "bad-request")
	s.send("DELETE", "/v1/keys/k", `{"fence":2}`).wantsProblem(400, "bad-request")
	s.send("GET", "/v1/keys/k", "").wants(200)
}

// TestHeadersThatWouldTakeMuchMemoryAreRefused: the body itself is within its limit.
func TestHeadersThatWouldTakeMuchMemoryAreRefused(t *testing.T) {
	s := newService(t)
	s.post("claim", "").wants(201)
	links := func(n int, value string) string {
		return `{"fence":1,"response":{"status":200,"headers":{"Link":["` + value + strings.Repeat(`","`+value, n-1) + `"]}}}`
	}
	s.post("complete", links(protocol.MaxHeaders+1, "")).wantsProblem(400, "bad-request")
	s.post("complete", links(2, strings.Repeat("x", protocol.MaxHeaderBytes/2))).wantsProblem(400, "bad-request")
	s.post("complete", links(protocol.MaxHeaders, "x")).wants(200)
}
