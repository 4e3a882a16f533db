package client

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/virtual"
)

// startClaims returns the URL of a node that has no leader for its first responses, and then grants
// every claim.
func startClaims(t *testing.T, leaderless int64) string {
	t.Helper()
	var asked atomic.Int64
	s := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if asked.Add(1) <= leaderless {
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, `{"type":"urn:onced:unavailable","title":"The cluster is not available","status":503,"retryable":true}`)
			return
		}
		w.WriteHeader(http.StatusCreated)
		_, _ = io.WriteString(w, `{"state":"claimed","fence":7,"attempt":1,"lease_expires_at":"2030-01-01T00:00:00Z","repeated":false}`)
	}))
	return s.URL
}

// claim claims a key. Each pause is a fixed fraction of its limit. The clock stands still at left
// before the deadline. So the call fails as soon as one pause is longer than left.
func claim(t *testing.T, jitter float64, left time.Duration, nodes ...string) error {
	t.Helper()
	c, err := New(Config{Nodes: nodes})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdleConnections)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	deadline, _ := ctx.Deadline()
	c.now = func() time.Time { return deadline.Add(-left) }
	c.chooser.next = 0 // the second node is asked first
	c.jitter = func() float64 { return jitter }
	_, err = c.Claim(ctx, "k", ClaimOptions{})
	return err
}

func TestAnotherNodeIsAskedAtOnceWhenOneIsDead(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		dead := virtual.Addr(t)
		// Any pause would be longer than a minute.
		if err := claim(t, 1e6, time.Minute, startClaims(t, 0), dead, dead); err != nil {
			t.Errorf("there was a pause: %v", err)
		}
	})
}

func TestANodeWithoutALeaderIsAskedAgainWithinMilliseconds(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		if err := claim(t, 1, 100*time.Millisecond, startClaims(t, 3)); err != nil {
			t.Errorf("one of the first three pauses is longer than 100 ms: %v", err)
		}
		if err := claim(t, 1, 100*time.Millisecond, startClaims(t, 30)); err == nil {
			t.Error("the pauses do not grow")
		}
	})
}
