package system

import (
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/protocol"
)

// A node with TLS that has lost its disk cannot check the page's token, and says why in a 503. A proxy plays that node.
func TestThePageShowsWhyANodeReportsNoStatus(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel()
	c := startProcesses(t, 1)
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: c.nodes[0].HTTP})
	var status atomic.Int32
	status.Store(http.StatusServiceUnavailable)
	b := browse(t, serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch status := status.Load(); {
		case r.URL.Path != "/v1/cluster", status == http.StatusOK:
			node.ServeHTTP(w, r)
		case status == http.StatusServiceUnavailable:
			protocol.Unavailable.With("there is <b>no</b> cluster yet").Write(w)
		default:
			http.Error(w, "a proxy's own error", int(status))
		}
	}))+"/ui/")
	b.await(ignoreDisks)
	b.await(`at("now").textContent === "This node cannot report the cluster's status" && at("detail").textContent.includes("there is <b>no</b> cluster yet")`)
	status.Store(http.StatusBadGateway)
	b.await(`at("now").textContent === "This node is not responding" && at("detail").textContent === ""`)
	status.Store(http.StatusOK)
	b.await(`at("now").textContent === "n1 is the leader"`)
	b.await(`delete last.cluster.findings, delete last.cluster.unique, show(), at("now").textContent === "n1 reports no findings"`) // as from 0.18.0
}
