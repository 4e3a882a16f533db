package clients

import (
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/needs"
)

// testSurroundings tests a client beside the usual tools, and with the usual errors.
func testSurroundings(t *testing.T, c *cluster, l language) {
	testRemovedNode(t, c, l)
	testAddressWithPath(t, c, l)
	testWholeRequestAsData(t, c, l)
	l.run(t, "surroundings", c.withoutKeepAlive(t))
	if l.name == "node" {
		testUnbuiltFolder(t)
	} else {
		l.run(t, "forks", c.nodes...)
		t.Run("gevent and vcrpy", func(t *testing.T) { testPatchedPython(t, c, l) })
	}
}

// testRemovedNode: behind a TCP balancer, a client's three connections lead to a node that is then removed.
func testRemovedNode(t *testing.T, c *cluster, l language) {
	var old sync.Map
	var removed atomic.Bool
	var asked, refused atomic.Int64
	node, connected := c.proxy(), make(chan struct{})
	balancer := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if !removed.Load() {
			old.Store(r.RemoteAddr, true)
			if asked.Add(1) == 3 {
				close(connected)
			}
			<-connected
		} else if _, isOld := old.Load(r.RemoteAddr); isOld {
			refused.Add(1)
			protocol.Unavailable.Write(w)
			return
		}
		node.ServeHTTP(w, r)
	})
	w := l.start(t, c, map[string]any{"nodes": []string{balancer}})
	for _, call := range []*call{w.ask("createResource", nil, 1), w.ask("createResource", nil, 2), w.ask("createResource", nil, 3)} {
		call.returns()
	}
	removed.Store(true)
	w.ask("createResource", nil, 4).returns()
	if got := refused.Load(); got > 1 {
		t.Errorf("the removed node got %d tries", got)
	}
}

func testAddressWithPath(t *testing.T, c *cluster, l language) {
	wrong, prefixed := "http://"+c.nodes[0]+"/v1", serve(t, http.StripPrefix("/onced", c.proxy()).ServeHTTP)+"/onced"
	w := l.start(t, c, map[string]any{"nodes": []string{wrong}})
	for _, method := range []string{"createResource", "getResource", "deleteResource"} {
		if e := w.ask(method, nil, "a").wants("threw OncedError"); !strings.Contains(e.Message, wrong) {
			t.Errorf("%s does not name the address: %s", method, e.Message)
		}
	}
	w = l.start(t, c, map[string]any{"nodes": []string{wrong, prefixed}})
	w.ask("getResource", nil, w.ask("createResource", nil, 1).returns().ID).returns()
	w.ask("getResource", nil, "a").wants("threw NotFound not-found")
}

func testWholeRequestAsData(t *testing.T, c *cluster, l language) {
	body := map[string]any{"idempotencyKey": "a", "data": 1}
	w := l.start(t, c, nil)
	w.ask("createResource", options{"key": l.name + "-whole"}, body).returns()
	w.ask("createResource", nil, map[string]any{"idempotencyKey": "a", "data": 1, "more": 2}).returns()
	for _, refused := range []any{body, map[string]any{"idempotencyKey": "a", "data": 1, "fingerprint": "f"}, map[string]any{"idempotencyKey": "a", "data": 1, "ttl": "3d"}} {
		if e := w.ask("createResource", nil, refused).wants("threw OncedError bad-request"); !strings.Contains(e.Message, "a whole request body") {
			t.Errorf("%v: the error does not say why: %s", refused, e.Message)
		}
	}
	if said := w.end(); said != "" {
		t.Errorf("it says: %s", said)
	}
}

// testUnbuiltFolder installs the package's folder where it cannot be built.
func testUnbuiltFolder(t *testing.T) {
	folder, project := t.TempDir(), t.TempDir()
	if _, err := execute("node", nil, "cp", "package.json", "prepare.mjs", folder); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(project+"/package.json", []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := execute(project, nil, "npm", "install", "--offline", "--no-audit", folder); err == nil || !strings.Contains(err.Error(), "npm ci && npm pack") {
		t.Errorf("npm install does not say how to build the package: %v", err)
	}
}

func testPatchedPython(t *testing.T, c *cluster, l language) {
	for _, python := range []string{"python3", "/usr/bin/python3", packer} {
		if _, err := execute(".", nil, python, "-c", "import gevent, vcr"); err != nil {
			continue
		}
		l.command = []string{python, l.command[1]}
		l.run(t, "patched", "gevent-with-threads", c.nodes[0])
		for _, tool := range []string{"gevent", "gevent-with-threads", "vcr"} {
			l.run(t, "patched", tool, c.nodes[0], c.nodes[1])
		}
		return
	}
	needs.Unmet(t, "this test needs gevent and vcrpy: install python3-gevent and python3-vcr")
}
