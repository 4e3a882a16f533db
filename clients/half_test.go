package clients

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/loopback"
)

// testCutOffNode: every response of one node says that it is cut off. The first one is enough to ask
// it last.
func testCutOffNode(t *testing.T, c *cluster, languages []language) {
	for _, l := range languages {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			var asked atomic.Int64
			cutOff := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if isProbe(r) { // on a busy machine, the other node may seem to hang
					panic(http.ErrAbortHandler)
				}
				asked.Add(1)
				if got := r.Header.Get(protocol.FailoverHeader); got != protocol.FailoverDefault {
					t.Errorf("a client that knows two nodes sends %s: %q", protocol.FailoverHeader, got)
				}
				w.Header().Set(protocol.CutOffHeader, "true")
				protocol.Unavailable.Write(w)
			}))
			t.Cleanup(cutOff.Close)
			w := l.start(t, c, map[string]any{"nodes": []string{cutOff.Listener.Addr().String(), c.nodes[0]}})
			const calls = 6
			for n := range calls {
				w.once(l.name+"/cut-off-"+encode(n), nil, outcome{"value": n}).wants("began 1", "returned "+encode(n))
			}
			// It is asked again after 10 s, which a slow machine may reach. Without the outage, every
			// call would ask it.
			if got := asked.Load(); got == 0 || got >= calls/2 {
				t.Errorf("the node that is cut off was asked %d times in %d calls", got, calls)
			}
		})
	}
}

// testRestart: a node that was down gets calls soon after it is ready. A partitioned node keeps its back-off.
func testRestart(t *testing.T, l language) {
	base, err := loopback.Ports(2)
	if err != nil {
		t.Fatal(err)
	}
	l.run(t, "restart", encode(base+1))
	if l.name == "python" {
		l.run(t, "backoff")
	}
}

// testNames: the name server stops responding, or a search domain hides its SERVFAIL. Each request needs a new connection.
func testNames(t *testing.T, c *cluster, languages []language) {
	addr := strings.Replace(c.withoutKeepAlive(t), "127.0.0.1", "localhost", 1)
	for _, l := range languages {
		for name, want := range map[string]string{"names": "works\nfails\nhangs\n", "domains": "kept\ndropped\n"} {
			script := name + map[string]string{"node": ".mjs", "python": ".py"}[l.name]
			if err := place(l.dir, script, l.dir); err != nil {
				t.Fatal(err)
			}
			if out, err := execute(l.dir, l.env, l.command[0], script, addr); err != nil || out != want {
				t.Errorf("%s: %q, %v", script, out, err)
			}
		}
	}
}
