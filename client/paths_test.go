package client_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// createPath is how creates reach a node.
type createPath string

const overHTTP, inBatches createPath = "alone", "in batches"

func onBothPaths(t *testing.T, test func(*testing.T, createPath)) {
	t.Parallel()
	for _, p := range []createPath{overHTTP, inBatches} {
		t.Run(string(p), func(t *testing.T) {
			t.Parallel()
			test(t, p)
		})
	}
}

// inVirtualTime turns a test for onBothPaths into one in virtual time.
func inVirtualTime(test func(*testing.T, createPath)) func(*testing.T, createPath) {
	return func(t *testing.T, p createPath) {
		virtual.Test(t, func(t *testing.T) { test(t, p) })
	}
}

// dial returns a caller whose next create takes the path p, whichever node gets it.
func (p createPath) dial(t *testing.T, urls []string, change ...func(*client.Config)) *caller {
	t.Helper()
	if p == overHTTP {
		change = append(change, func(cfg *client.Config) {
			cfg.HTTPClient, cfg.RootCAs = &http.Client{Transport: &http.Transport{DialContext: virtual.DialContext, TLSClientConfig: &tls.Config{RootCAs: cfg.RootCAs}}}, nil
		})
	}
	c := &caller{t, patient(t), dial(t, urls, change...)}
	c.c.Overlap()
	p.prepare(c)
	return c
}

// prepare gets the offers, if p needs any, as a program does: by concurrent creates. It leaves no resource.
func (p createPath) prepare(c *caller) {
	c.t.Helper()
	if p == overHTTP {
		return
	}
	var ids []string
	eventually.True(c.t, "offers of all nodes", func() bool {
		_, open := c.c.Offers()
		if !open {
			ids = append(ids, c.burst())
		}
		return open
	})
	for _, id := range ids { // a new cluster refuses deletes until it knows the releases of its nodes
		eventually.True(c.t, "a delete", func() bool { return c.c.DeleteResource(c.ctx, id) == nil })
	}
}

// burst sends a new key in eight concurrent creates, and returns the id that one of them got.
func (c *caller) burst() string {
	c.t.Helper()
	key, results, errs := rand.Text(), make([]*client.CreateResult, 8), make([]error, 8)
	var all sync.WaitGroup
	for i := range results {
		all.Go(func() { results[i], errs[i] = c.c.CreateResource(c.ctx, 0, client.CreateOptions{Key: key}) })
	}
	all.Wait()
	c.ok("concurrent creates", errors.Join(errs...))
	return results[0].ID
}

// relay is a TCP proxy for a node.
type relay struct {
	url                             string
	creates, posts, batches, probes atomic.Int64 // posts are the creates that were sent alone
	// deliver, if set, is called before the response to a create is passed on. False closes the connection.
	deliver atomic.Pointer[func() bool]
}

func startRelay(t *testing.T, node string) *relay {
	l, err := virtual.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	r := &relay{url: "http://" + l.Addr().String()}
	go func() {
		for from, err := l.Accept(); err == nil; from, err = l.Accept() {
			go r.serve(from, strings.TrimPrefix(node, "http://"))
		}
	}()
	return r
}

func (r *relay) serve(from net.Conn, node string) {
	to, err := virtual.Dial(context.Background(), node)
	if err != nil {
		from.Close()
		return
	}
	var creating atomic.Bool
	go pump(to, from, func([]byte) bool {
		deliver := r.deliver.Load()
		return deliver == nil || !creating.Load() || (*deliver)()
	})
	pump(from, to, func(b []byte) bool {
		count := func(text string) int64 { return int64(bytes.Count(b, []byte(text))) }
		creating.Store(count("idempotencyKey") > 0)
		r.creates.Add(count("idempotencyKey"))
		r.posts.Add(count("POST /create "))
		r.probes.Add(count("GET /livez"))
		r.batches.Add(count("POST /create/batch "))
		return true
	})
}

// pump copies what pass accepts, and then closes both connections.
func pump(from, to net.Conn, pass func([]byte) bool) {
	defer from.Close()
	defer to.Close()
	for b := make([]byte, 64<<10); ; {
		n, err := from.Read(b)
		if err != nil || !pass(b[:n]) {
			return
		}
		if _, err := to.Write(b[:n]); err != nil {
			return
		}
	}
}
