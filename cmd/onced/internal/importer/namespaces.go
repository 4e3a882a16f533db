package importer

import (
	"context"
	"net/http"
	"net/url"
	"sync"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/protocol"
)

// namespaces has the clients for records that name their namespace, for which the library has no option.
//
// A batch has one namespace, so only a client of its own can batch the records of a namespace. But a new client
// does not know which nodes are down, and an export may have 10,000 small namespaces. So the first maxUnbatched
// records of each namespace go through shared clients, which send each record as a request.
type namespaces struct {
	cfg       client.Config
	transport http.RoundTripper
	shared    clients
	unbatched chan struct{} // has an element for each record at shared, as each takes a connection

	mu       sync.Mutex
	records  map[string]int
	batching map[string]clients
}

const maxUnbatched = 128

// newNamespaces needs a cfg that the library accepts.
func newNamespaces(cfg client.Config, transport http.RoundTripper) *namespaces {
	n := &namespaces{cfg: cfg, transport: transport, unbatched: make(chan struct{}, maxUnbatched), records: map[string]int{}, batching: map[string]clients{}}
	n.shared, _ = newClients(cfg, namespaceTransport{next: transport})
	return n
}

// clientsFor returns the clients for the calls of one record, and their context. Call done after them.
func (n *namespaces) clientsFor(ctx context.Context, namespace string) (_ context.Context, _ clients, done func()) {
	n.mu.Lock()
	if n.records[namespace]++; n.records[namespace] == maxUnbatched+1 {
		n.batching[namespace], _ = newClients(n.cfg, protocol.OwnTransport{RoundTripper: namespaceTransport{n.transport, namespace}})
	}
	own, found := n.batching[namespace]
	n.mu.Unlock()
	if found {
		return ctx, own, func() {}
	}
	n.unbatched <- struct{}{}
	return context.WithValue(ctx, namespaceKey{}, namespace), n.shared, func() { <-n.unbatched }
}

type namespaceKey struct{}

// namespaceTransport adds a namespace to each request: its own, or else that of the request's context.
type namespaceTransport struct {
	next      http.RoundTripper
	namespace string
}

func (t namespaceTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	namespace := t.namespace
	if namespace == "" {
		namespace, _ = r.Context().Value(namespaceKey{}).(string)
	}
	if namespace != "" && r.URL.Path != "/readyz" && r.URL.Path != "/livez" {
		r = r.Clone(r.Context())
		r.URL.RawQuery = "namespace=" + url.QueryEscape(namespace)
	}
	return t.next.RoundTrip(r)
}
