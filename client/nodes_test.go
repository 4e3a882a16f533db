package client_test

import (
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"

	"github.com/onced/onced/api"
	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/inprocess"
	"github.com/onced/onced/internal/tests/virtual"
)

// virtualNode is a real node with its API, in this process and in virtual time.
type virtualNode struct {
	url  string
	kill func() // closes all connections, and stops the node
}

// startNodes starts a cluster of n nodes within virtual.Test, and waits until it has all features.
func startNodes(t *testing.T, n int, cfg api.Config, unique ...string) (nodes []virtualNode) {
	t.Helper()
	for _, nodeConfig := range inprocess.Configs(t, n) {
		l, err := virtual.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		nodeConfig.HTTPAddr, nodeConfig.Unique = l.Addr().String(), unique
		node := inprocess.Open(t, nodeConfig)
		cfg.Cluster, cfg.Log = node, nodeConfig.Log
		server := api.NewHTTPServer(respond.WithFailover(api.New(cfg), node.CutOff))
		go func() { _ = server.Serve(l) }()
		kill := sync.OnceFunc(func() {
			server.Close()
			inprocess.Close(t, node)
		})
		t.Cleanup(kill)
		nodes = append(nodes, virtualNode{"http://" + nodeConfig.HTTPAddr, kill})
	}
	for _, node := range nodes {
		if err := awaitFeatures(node.url); err != nil {
			t.Fatal(err)
		}
	}
	return nodes
}

// ownNodes has the URL of the node of each test in virtual time, by its *testing.T.
var ownNodes sync.Map

// nodeOf returns the URL of the test's node. In real time, that is the shared process. In virtual
// time, the first call starts a node for this test alone.
func nodeOf(t *testing.T) string {
	t.Helper()
	if !virtual.Active() {
		return shared()[0]
	}
	own, ok := ownNodes.Load(t)
	if !ok {
		own = startNodes(t, 1, api.Config{})[0].url
		ownNodes.Store(t, own)
	}
	return own.(string)
}

// dialOwn returns a client of the test's node.
func dialOwn(t *testing.T, change ...func(*client.Config)) *client.Client {
	t.Helper()
	return dial(t, []string{nodeOf(t)}, change...)
}

// proxyToNode returns a handler that forwards requests to the test's node.
func proxyToNode(t *testing.T) *httputil.ReverseProxy {
	t.Helper()
	target, err := url.Parse(nodeOf(t))
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = virtual.Transport(t)
	return proxy
}
