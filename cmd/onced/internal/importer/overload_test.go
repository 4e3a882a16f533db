package importer

import (
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

// overloadFor refuses all requests of r for a while, and counts them.
func (r *rig) overloadFor(d time.Duration) *atomic.Int64 {
	target, _ := url.Parse(r.server.URL)
	node := httputil.NewSingleHostReverseProxy(target)
	node.Transport = virtual.Transport(r.t)
	refused, until := new(atomic.Int64), time.Now().Add(d)
	front := virtual.NewServer(r.t, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if time.Now().After(until) {
			node.ServeHTTP(w, req)
			return
		}
		refused.Add(1)
		w.Header().Set("Retry-After", "10")
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w, `{"type":"urn:onced:overloaded","detail":"nothing was stored","retryable":true}`)
	}))
	var err error
	if r.Cluster, err = NewCluster(client.Config{Nodes: []string{front.URL}, Timeout: time.Minute}, virtual.Transport(r.t)); err != nil {
		r.t.Fatal(err)
	}
	return refused
}

func TestAnImportWaitsOutAnOverload(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		refused := r.overloadFor(95 * time.Second)
		r.run(true, "The cluster is overloaded", lines(`{"a":1}`, `{"a":2}`))
		if len(r.outcomes) != 2 || r.outcomes[1].Result != Created || refused.Load() != 2*10 {
			t.Errorf("after %d refusals: %v", refused.Load(), r.outcomes)
		}
	})
}

func TestAnImportGivesUpOnAnEndlessOverload(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.overloadFor(longestOverload + 2*time.Minute)
		r.run(false, "the import is incomplete: overloaded", lines(`{"a":1}`))
	})
}
