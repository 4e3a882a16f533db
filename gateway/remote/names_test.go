package remote

import (
	"context"
	"net"
	"net/http"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

// byNames returns a configuration whose names all have the address of m.
func byNames(m *testNode, names ...string) func(*Config) {
	return func(cfg *Config) {
		host, port, _ := net.SplitHostPort(m.addr)
		cfg.lookup = func(context.Context, string) ([]string, error) { return []string{host}, nil }
		cfg.Nodes = nil
		for _, name := range names {
			cfg.Nodes = append(cfg.Nodes, net.JoinHostPort(name, port))
		}
	}
}

// An ingress has one address for all names, and no backend for the first.
func TestRequestsAndLinksHaveTheConfiguredNameAsHost(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaLink, nil)
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, api http.Handler) {
			if host, _, _ := net.SplitHostPort(r.Host); host != "n2.test" {
				http.NotFound(w, r)
				return
			}
			api.ServeHTTP(w, r)
		})
		connect(t, nodes, byNames(nodes[0], "n2.test")).begin(t, "k1", fsm.Code_GRANTED)
		connect(t, nil, byNames(nodes[0], "n1.test", "n2.test")).begin(t, "k2", fsm.Code_GRANTED)
	})
}

func TestANodeThatRefusesTheNameIsReachedByItsAddress(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, func(m *testNode) { m.api.Names = []string{"localhost"} })
		connect(t, nodes, byNames(nodes[0], "unlisted.test")).begin(t, "k", fsm.Code_GRANTED)
	})
}
