package load

import (
	"context"
	"net/http"
	"sync"

	"github.com/onced/onced/tools/chaos/history"
)

// ReadBack shows whether anything was lost. At every node it reads a random sample of the keys and
// resources that the load has used, and then creates a new key. Call it when the load has ended, the
// faults are healed, and all nodes have applied the same log.
func (l *Load) ReadBack(ctx context.Context) {
	// A script (script.go) holds one key and its request, and makes the calls for it. Copies of the
	// sampled scripts make the calls here, with the context and the client number of the read-back.
	l.mu.Lock()
	scripts, resources := l.sampledScripts, l.sampledResources
	l.mu.Unlock()
	var feed sync.WaitGroup
	if l.cfg.Tickets {
		feed.Go(func() { l.readBackFeed(ctx) })
	}
	const clients = 16
	concurrently(clients, func(client int) {
		// Each client takes every 16th item.
		for i := client; i < len(scripts) && ctx.Err() == nil; i += clients {
			s := *scripts[i]
			s.ctx, s.client = ctx, client
			s.readBack(i)
		}
		for i := client; i < len(resources) && ctx.Err() == nil; i += clients {
			s := script{Load: l, ctx: ctx, client: client, key: resources[i].key, kind: history.Resource}
			for _, node := range l.cfg.Nodes {
				s.callAt(node, final(s.resource(resources[i].id)))
			}
		}
	})
	feed.Wait()
	if l.cfg.LateField {
		l.readBackField(ctx)
	}
	for i, node := range l.cfg.Nodes { // each node must still accept a new key
		s := l.newResourceScript(ctx, i)
		s.callAt(node, final(s.create(s.data, "a", "")))
	}
}

// readBack reads the key from the local state of every node. Then it reads it consistently at one
// node: with three nodes, turn 4 selects the second. If the key is completed, it repeats the
// original request there, which should be replayed. If the key of a create has expired, the next node
// must agree.
//
// The load makes different requests for one key by putting a variant, such as "a" or "b", into them.
// The original is "a". A mood would tell the service to misbehave (upstream.go).
func (s *script) readBack(turn int) {
	for _, node := range s.cfg.Nodes {
		s.callAt(node, final(s.get(history.GetLocal)))
	}
	node := s.cfg.Nodes[turn%len(s.cfg.Nodes)]
	c := s.callAt(node, final(s.get(history.Get)))
	if s.kind == history.Create && c.Is("key-unknown") {
		s.callAt(s.cfg.Nodes[(turn+1)%len(s.cfg.Nodes)], final(s.get(history.Get)))
	}
	if c.Response == nil || c.Response.State != "completed" {
		return
	}
	const original, noEmail, noAttemptID, noWait, noMood = "a", "", "", 0, ""
	switch s.kind {
	case history.Create:
		s.callAt(node, final(s.create(s.data, original, noEmail)))
	case history.Claim:
		s.callAt(node, final(s.claim(original, noAttemptID, noWait)))
	case history.Gateway:
		s.callAt(node, final(s.post(original, noMood)))
	}
}

// resource returns a call that reads a resource.
func (s *script) resource(id string) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Resource, node)
		c.Resource = id
		return c, request{method: http.MethodGet, url: node.API + "/resources/" + id}
	}
}

// final marks a call as part of the read-back: the checker knows that no fault was active.
func final(build callBuilder) callBuilder {
	return func(node Node) (*history.Call, request) {
		c, r := build(node)
		c.Final = true
		return c, r
	}
}
