package system

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	onced "github.com/onced/onced/client"

	"github.com/onced/onced/internal/tests/eventually"
)

// One node has lost its peers. A cluster of one stands for the quorum on the other side.
func TestCallersLeaveANodeThatIsCutOff(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
	t.Parallel()
	upstream := newCountingUpstream(t)
	lone := &service{processes: newProcesses(t, 3), upstream: upstream, gateways: []string{freeAddr(t), freeAddr(t), freeAddr(t)}}
	for i := range lone.nodes {
		lone.startNode(i)
	}
	wellGateway := freeAddr(t)
	well := startProcesses(t, 1, "--gateway-addr", wellGateway, "--upstream", upstream.url, withGuests)
	lone.awaitReady()
	lone.kill(1)
	lone.kill(2)

	// The first probe passes here, as it does in the half second before the node knows.
	late := func(t *testing.T) string {
		var probed atomic.Bool
		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: lone.nodes[0].HTTP})
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/readyz" || probed.Swap(true) {
				proxy.ServeHTTP(w, r)
				return
			}
			io.WriteString(w, `{"status":"ready"}`)
		}))
		t.Cleanup(s.Close)
		return s.Listener.Addr().String()
	}
	command := func(t *testing.T, first string, args ...string) {
		t.Helper()
		var stderr bytes.Buffer
		if err := run(t.Context(), append(args, "--addr", first+","+well.nodes[0].HTTP), nil, io.Discard, &stderr); err != nil {
			t.Errorf("onced %s: %v\n%s", strings.Join(args, " "), err, &stderr)
		}
	}

	t.Run("commands", func(t *testing.T) {
		command(t, late(t), "backup", filepath.Join(t.TempDir(), "backup"))
		command(t, late(t), "key", "claim", "by-command")
		command(t, lone.nodes[0].HTTP, "key", "forget", "by-command", "--force") // which is never sent twice
	})
	t.Run("package client", func(t *testing.T) {
		c, err := onced.New(onced.Config{Nodes: []string{lone.nodes[0].HTTP, well.nodes[0].HTTP}, NodeTimeout: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		defer c.CloseIdleConnections()
		for i := range 20 {
			ctx, cancel := context.WithTimeout(t.Context(), 9*time.Second) // less than a node waits for a quorum
			err := c.Do(ctx, fmt.Sprint("by-client-", i), func(context.Context, onced.Claim) error { return nil })
			if cancel(); err != nil {
				t.Fatalf("call %d: %v", i, err)
			}
		}
	})
	t.Run("HAProxy", func(t *testing.T) {
		// Its checks ask the healthy node about all, so the other one stays in use.
		var checks []string
		for i := range 3 {
			checks = append(checks, fmt.Sprintf("ONCED_N%d_READY_PORT=%s", i+1, portOf(t, well.nodes[0].HTTP)))
		}
		lone.balancer = startBalancer(t, []string{lone.gateways[0], wellGateway, wellGateway}, []string{lone.nodes[0].HTTP, well.nodes[0].HTTP, well.nodes[0].HTTP}, checks...)
		for i := range 3 {
			key := fmt.Sprint("by-balancer-", i)
			if p := lone.charge(key); p.err != nil || p.status != http.StatusCreated || upstream.ran(key) != 1 {
				t.Errorf("%v, and it ran %d times", p, upstream.ran(key))
			}
		}
		eventually.True(t, "a request that was sent to another node", func() bool { return strings.Contains(lone.balancer.log.String(), " +1 POST") })
	})
}
