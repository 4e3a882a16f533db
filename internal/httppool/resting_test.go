package httppool

import (
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

// The test plays the slower call of restIfDone, which is preempted once it has found the connection available.
func TestALateRestDoesNotEndTheNextRequest(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(respond))
	defer server.Close()
	p := New(time.Hour)
	p.CloseIdleAfter, p.Lifetime, p.DialTimeout = time.Hour, time.Hour, time.Hour
	defer p.Cut()
	if err := p.expect(t.Context(), http.MethodPost, server.URL, http.StatusNoContent, 0); err != nil {
		t.Fatal(err)
	}
	c := <-p.idle
	p.idle <- c

	c.resting.Lock()
	taken := make(chan *connection, 1)
	go func() { taken <- p.takeIdle() }()
	eventually.True(t, "the next request to begin, or to wait", func() bool { return len(taken) > 0 || waitsForALock("takeIdle") })
	if c.end() {
		t.Error("the next request was ended, so its connection can be closed as idle")
	}
	c.resting.Unlock()

	if <-taken != c || p.Busy.Load() != 1 {
		t.Errorf("%d requests count as in flight, want one on the idle connection", p.Busy.Load())
	}
}

// waitsForALock reports whether a goroutine in this function waits for a mutex, which synctest.Wait cannot tell.
func waitsForALock(function string) bool {
	stacks := make([]byte, 1<<20)
	for stack := range strings.SplitSeq(string(stacks[:runtime.Stack(stacks, true)]), "\n\n") {
		if strings.Contains(stack, "[sync.Mutex.Lock") && strings.Contains(stack, function) {
			return true
		}
	}
	return false
}
