package client_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

const patience = eventually.Timeout

// dir holds the data of the shared node. Set by TestMain.
var dir string

// started has the shared node, once a test has needed it. TestMain stops it.
var started process.Cluster

var startShared = sync.OnceValue(func() (err error) {
	if started, err = process.StartShared(dir); err != nil {
		return err
	}
	return awaitFeatures(started.URLs()[0])
})

// awaitFeatures waits until a new node knows that all nodes of its cluster run this release.
func awaitFeatures(url string) error {
	c, err := client.New(client.Config{Nodes: []string{url}})
	if err != nil {
		return err
	}
	defer c.CloseIdleConnections()
	return eventually.NoError(func() error {
		_, err := c.Cancel(context.Background(), "never", client.CancelOptions{})
		return err
	})
}

// shared returns the URL of a node that all tests in real time can use. The examples use it too, and
// have no other way to fail.
func shared() []string {
	if err := startShared(); err != nil {
		panic(err)
	}
	return started.URLs()
}

func TestMain(m *testing.M) { os.Exit(testMain(m)) }

func testMain(m *testing.M) int {
	var err error
	if dir, err = os.MkdirTemp("", "onced-client-"); err != nil {
		return complain(err)
	}
	defer os.RemoveAll(dir)
	client.ServeExamples(func() string { return strings.TrimPrefix(shared()[0], "http://") })
	code := m.Run()
	for _, n := range started {
		n.Kill()
	}
	http.DefaultClient.CloseIdleConnections()
	if err := goleak.Find(); err != nil && code == 0 {
		return complain(err)
	}
	return code
}

func complain(err error) int {
	fmt.Fprintln(os.Stderr, err)
	return 1
}

// dial returns a client of the nodes. change may modify its configuration.
func dial(t testing.TB, urls []string, change ...func(*client.Config)) *client.Client {
	t.Helper()
	cfg := client.Config{Nodes: urls}
	for _, f := range change {
		f(&cfg)
	}
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	c.EndWith(t.Context())
	t.Cleanup(c.CloseIdleConnections)
	return c
}

// patient returns a context that ends only if something hangs.
func patient(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	return ctx
}

// gate returns a channel for a handler to wait on, and a function that closes it. The end of the test
// closes it too: otherwise a test that has failed would hang, as its server waits for the handler.
func gate(t *testing.T) (opened <-chan struct{}, open func()) {
	ctx, open := context.WithCancel(t.Context())
	return ctx.Done(), open
}

// leaderID asks a node for the leader.
func leaderID(ctx context.Context, url string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/v1/cluster", nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	var status struct {
		Leader string `json:"leader"`
	}
	err = json.NewDecoder(resp.Body).Decode(&status)
	return status.Leader, err
}
