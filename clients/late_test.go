package clients

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

// testLateGrants: a claim is granted although its release has ended, and the client frees the key.
func testLateGrants(t *testing.T, c *cluster, languages []language) {
	for _, l := range languages {
		t.Run(l.name+", after an outage", func(t *testing.T) {
			t.Parallel()
			testGrantAfterOutage(t, c, l)
		})
		t.Run(l.name+", after the release", func(t *testing.T) {
			t.Parallel()
			testGrantAfterRelease(t, c, l)
		})
		t.Run(l.name+", a retry of the same key", func(t *testing.T) {
			t.Parallel()
			testRetryOfTheSameKey(t, c, l)
		})
		t.Run(l.name+", an expired grant whose release is refused", func(t *testing.T) {
			t.Parallel()
			testExpiredGrant(t, c, l)
		})
	}
}

// lateClaim is a claim that a proxy holds back.
type lateClaim struct {
	c    *cluster
	key  string
	body atomic.Pointer[[]byte]
}

func (l *lateClaim) hold(r *http.Request) {
	if body, err := io.ReadAll(r.Body); err == nil {
		l.body.Store(&body)
	}
}

func (l *lateClaim) send(method, call string, body []byte) (status int) {
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, "/v1/keys/"+l.key+call, bytes.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	l.c.proxy().ServeHTTP(w, r)
	return w.Code
}

func (l *lateClaim) deliver(t *testing.T) {
	if status := l.send(http.MethodPost, "/claim", *l.body.Load()); status != http.StatusCreated {
		t.Errorf("the late claim got %d", status)
	}
}

func (l *lateClaim) isFree() bool { return l.send(http.MethodGet, "", nil) == http.StatusNotFound }

func (l *lateClaim) isUnknown() bool {
	w := httptest.NewRecorder()
	l.c.proxy().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/v1/keys/"+l.key, nil))
	return strings.Contains(w.Body.String(), `"state":"unknown"`)
}

// testGrantAfterOutage: the outage of a key lasts until the client reads it, so the first release always fails.
func testGrantAfterOutage(t *testing.T, c *cluster, l language) {
	late := &lateClaim{c: c, key: l.name + "-after-outage"}
	var read atomic.Bool
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			read.Store(true)
		}
		if strings.Contains(r.URL.Path, late.key) && !read.Load() {
			late.hold(r)
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		c.proxy().ServeHTTP(w, r)
	})
	w := l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "1s"})
	w.once(late.key, options{"lease": "1s"}, none).wants("threw Unavailable unavailable")
	eventually.True(t, "the claim to reach the proxy", func() bool { return late.body.Load() != nil })
	late.deliver(t)
	jobs := 0
	eventually.True(t, "the key to be free", func() bool {
		jobs++
		if other := w.once(fmt.Sprint(l.name, "-traffic-", jobs), nil, value); other.next().Event == "began" {
			other.next()
		}
		return late.isFree()
	})
}

// testGrantAfterRelease: a try that has timed out arrives right after a successful release.
func testGrantAfterRelease(t *testing.T, c *cluster, l language) {
	late := &lateClaim{c: c, key: l.name + "-after-release"}
	var failed, released, delivered atomic.Bool
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if !failed.Load() || late.body.Load() == nil {
			late.hold(r)
			<-r.Context().Done()
			return
		}
		if path.Base(r.URL.Path) != "release" || released.Swap(true) {
			c.proxy().ServeHTTP(w, r)
			return
		}
		body, _ := io.ReadAll(r.Body)
		status := late.send(http.MethodPost, "/release", body)
		late.deliver(t)
		delivered.Store(true)
		w.WriteHeader(status)
	})
	l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "1s"}).once(late.key, nil, none).wants("threw Unavailable unavailable")
	failed.Store(true)
	eventually.True(t, "the key to be free again", func() bool { return delivered.Load() && late.isFree() })
}

// testRetryOfTheSameKey: a consumer retries one key, so its only sign of a quorum is that the key is held.
func testRetryOfTheSameKey(t *testing.T, c *cluster, l language) {
	late := &lateClaim{c: c, key: l.name + "-same-key"}
	var read atomic.Bool
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.Method == http.MethodGet {
			read.Store(true)
		}
		if late.body.CompareAndSwap(nil, &body); !read.Load() && bytes.Equal(body, *late.body.Load()) { // the first claim, or its release
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		c.proxy().ServeHTTP(w, r)
	})
	w := l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "1s"})
	w.once(late.key, options{"lease": "1s"}, none).wants("threw Unavailable unavailable")
	eventually.True(t, "the claim to reach the proxy", func() bool { return late.body.Load() != nil })
	late.deliver(t)
	eventually.True(t, "the work to run", func() bool { return w.once(late.key, options{"wait": "1s"}, value).next().Event == "began" })
}

// testExpiredGrant: a call finds its own expired grant, and its release has no effect until the call has failed.
func testExpiredGrant(t *testing.T, c *cluster, l language) {
	late := &lateClaim{c: c, key: l.name + "-expired"}
	var first sync.Once
	var failed, released atomic.Bool
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch call := path.Base(r.URL.Path); {
		case call == "claim" && released.Load():
			t.Error("the key was claimed after its release")
		case call == "claim":
			first.Do(func() {
				late.send(http.MethodPost, "/claim", body)
				eventually.True(t, "the lease to expire", late.isUnknown)
			})
		case call == "release" && !failed.Load():
			w.WriteHeader(http.StatusTooManyRequests)
			return
		case call == "release":
			released.Store(true)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		c.proxy().ServeHTTP(w, r)
	})
	w := l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "2s"})
	w.once(late.key, options{"lease": "1s"}, none).wants("threw Unavailable unavailable")
	failed.Store(true)
	eventually.True(t, "the key to be free", func() bool { return released.Load() && late.isFree() })
	w.in.Close()
	<-w.read // it exits once it has nothing more to send
}
