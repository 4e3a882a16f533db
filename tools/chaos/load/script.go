package load

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/tools/chaos/history"
	"github.com/onced/onced/tools/internal/wait"
)

// apiNamespace is the namespace of API callers without a credential.
const apiNamespace = "default"

// maxTries is how often a client tries a call, each time at the next node.
const maxTries = 4

// script is what several clients do with one key, each in its own goroutine. Each call and its
// response go into the history, which is checked after the run.
//
// This file has the steps that all kinds of keys share: make a call, repeat it at other nodes, read
// the record, and resolve or forget it as an operator does.
type script struct {
	*Load  // has the settings (cfg), and exchange, which sends a call and adds it to the history
	ctx    context.Context
	chance *dice
	client int
	key    string

	// These describe the request of the key. ReadBack repeats it from them at the end of the run.
	kind   history.Kind // Create, Claim or Gateway; Resource in ReadBack
	data   string       // body of a create
	pad    string       // filler in data, and in the responses that it records
	policy string       // on_lapse of the claims: history.Retry or history.Block
	lease  time.Duration
	ttl    time.Duration
	tenant string // the caller at the gateway
}

// callBuilder prepares a call to a node: its entry for the history, and the request to send.
type callBuilder func(Node) (*history.Call, request)

// pause waits between two calls of a client, or until the load ends.
func (s *script) pause() { s.sleep(s.chance.around(s.cfg.Pause)) }

func (s *script) sleep(d time.Duration) {
	_ = wait.For(s.ctx, d)
}

// concurrently runs do n times at once and waits.
func concurrently(n int, do func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { do(i) })
	}
	wg.Wait()
}

func (s *script) anyNode() int { return s.chance.below(len(s.cfg.Nodes)) }

// shouldRetry reports whether a client tries again at another node after this response.
func shouldRetry(c *history.Call) bool {
	return c.Ambiguous() || c.Is("overloaded") || c.Is("upstream-unreachable")
}

// callWithRetries makes a call at a random node, and repeats it at the next ones as long as
// shouldRetry says so. It calls build for each try, since each is a call of its own in the history.
func (s *script) callWithRetries(build callBuilder) *history.Call {
	for try, node := 0, s.anyNode(); ; try, node = try+1, node+1 {
		c := s.callAt(s.cfg.Nodes[node%len(s.cfg.Nodes)], build)
		if !shouldRetry(c) || try+1 == maxTries || s.ctx.Err() != nil {
			return c
		}
		s.pause()
	}
}

// callAt makes a call at one node, once.
func (s *script) callAt(node Node, build callBuilder) *history.Call {
	c, r := build(node)
	s.exchange(s.ctx, c, r)
	return c
}

func (s *script) newCall(kind history.Kind, node Node) *history.Call {
	return &history.Call{
		Client: s.client, Node: node.ID, Kind: kind, Namespace: s.namespace(), Key: s.key, TTL: history.Span(s.ttl),
	}
}

func (s *script) namespace() string {
	if s.kind == history.Gateway {
		return gatewayNamespace(s.tenant)
	}
	return apiNamespace
}

// owner returns "namespace/key". Each response contains it, so that a response for another key is seen.
func (s *script) owner() string { return history.Key{Namespace: s.namespace(), Key: s.key}.String() }

// keyURL returns the URL of a call to the Key API. For a key of the gateway it names the
// namespace, as an operator does.
func (s *script) keyURL(node Node, call string) string {
	u := node.API + "/v1/keys/" + url.PathEscape(s.key)
	if call != "" {
		u += "/" + call
	}
	if s.kind == history.Gateway {
		u += "?namespace=" + url.QueryEscape(s.namespace())
	}
	return u
}

func withQuery(u, parameters string) string {
	if strings.Contains(u, "?") {
		return u + "&" + parameters
	}
	return u + "?" + parameters
}

func encode(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("encode request: %v", err)) // only a bug in this package can cause it
	}
	return b
}

// get returns a call that reads the record.
func (s *script) get(kind history.Kind) callBuilder {
	return func(node Node) (*history.Call, request) {
		u := s.keyURL(node, "")
		if kind == history.GetLocal {
			u = withQuery(u, "consistency=local")
		}
		return s.newCall(kind, node), request{method: http.MethodGet, url: u}
	}
}

// readOnce reads the record at a random node, either consistently or from local state.
func (s *script) readOnce() *history.Call {
	kind := history.Get
	if s.chance.withPercent(40) {
		kind = history.GetLocal
	}
	return s.callAt(s.cfg.Nodes[s.anyNode()], s.get(kind))
}

// resolveOrForget acts as an operator: it reads the record, and then resolves or forgets it. Of the
// unknown records, 40 % are resolved with a response, and 30 % by allowing a retry. The rest are
// treated like records in any other state: 85 % are forgotten, and 15 % resolved all the same.
func (s *script) resolveOrForget() {
	seen := s.callWithRetries(s.get(history.Get))
	if !seen.OK() {
		return
	}
	const withResponse, withRetry = false, true
	fence, unknown := seen.Response.Fence, seen.Response.State == "unknown"
	roll := s.chance.below(10)
	switch {
	case unknown && roll < 4:
		s.callWithRetries(s.resolve(fence, withResponse))
	case unknown && roll < 7:
		s.callWithRetries(s.resolve(fence, withRetry))
	case s.chance.withPercent(85):
		force := roll%2 == 0
		s.callWithRetries(s.forget(fence, force))
	default: // mostly for records that are not unknown
		retry := roll%2 == 0
		s.callWithRetries(s.resolve(fence, retry))
	}
}

// resolve returns a call that settles an unknown outcome. With retry it lets the key run again.
// Otherwise it records a new response.
func (s *script) resolve(fence uint64, retry bool) callBuilder {
	sent := s.response(s.chance.uint64())
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Resolve, node)
		c.Fence, c.Retry = fence, retry
		body := map[string]any{"fence": fence}
		if retry {
			body["retry"] = true
		} else {
			c.Sent, body["response"] = sent.digest(), sent
		}
		return c, request{method: http.MethodPost, url: s.keyURL(node, "resolve"), body: encode(body)}
	}
}

// forget returns a call that removes the record. With force it does so even while the key is claimed.
func (s *script) forget(fence uint64, force bool) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Forget, node)
		c.Fence, c.Force = fence, force
		u := withQuery(s.keyURL(node, ""), fmt.Sprintf("fence=%d&force=%t", fence, force))
		return c, request{method: http.MethodDelete, url: u}
	}
}

// response returns response n of this script. Each number gives another one.
func (s *script) response(n uint64) recordedResponse {
	pad := s.pad
	if pad == "" && n%5 == 0 { // long enough to be compressed
		pad = strings.Repeat("onced ", 400)
	}
	body := string(encode(map[string]any{"owner": s.owner(), "n": n, "pad": pad}))
	return recordedResponse{
		Status: 200 + int(n%3), Body: &body,
		Headers: map[string][]string{"Content-Type": {"application/json"}, "Etag": {fmt.Sprintf("%q", fmt.Sprint(n))}},
	}
}

func (r recordedResponse) digest() string {
	return Digest(r.Status, r.Headers, []byte(*r.Body))
}
