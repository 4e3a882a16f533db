package load

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// longestAwaitedTTL is the longest retention whose end a client waits for. A longer one would keep
// more and more clients idle.
const longestAwaitedTTL = time.Minute

// playCreate has one to three clients create one resource at the same time, under one key. The
// third one may send variant "b" of the data instead of "a": only one variant may succeed. Then the
// requests come again: at once, after the resource was deleted, after an operator has forgotten the record,
// or after that has expired.
func (s *script) playCreate() {
	s.kind, s.ttl = history.Create, s.cfg.TTL
	email := "" // the value of the unique field, if there is one
	if s.chance.withPercent(50) {
		email = s.email(s.chance)
	}
	if s.chance.withPercent(10) {
		s.pad = strings.Repeat("x", 2000)
	}
	s.data = s.newData(email, "a")
	var first *history.Call // the last try of the first client
	concurrently(1+s.chance.below(3), func(i int) {
		if i == 2 && s.chance.withPercent(50) {
			s.callWithRetries(s.create(s.newData(email, "b"), "b", email))
			return
		}
		c := s.callWithRetries(s.create(s.data, "a", email))
		if i == 0 {
			first = c
		}
	})
	if first.Response != nil && first.Response.Status == http.StatusCreated {
		s.rememberResource(first.Response.Resource, s.key)
		if s.chance.withPercent(30) {
			s.playDelete(first.Response.Resource, email)
		}
	}
	for range 1 + s.chance.below(3) {
		s.pause()
		switch roll := s.chance.below(10); {
		case roll < 5:
			s.callAt(s.cfg.Nodes[s.anyNode()], s.create(s.data, "a", email))
		case roll < 6:
			s.callAt(s.cfg.Nodes[s.anyNode()], s.create(s.newData(email, "b"), "b", email))
		default:
			s.readOnce()
		}
	}
	switch roll := s.chance.below(100); {
	case roll < 5: // again after an operator has forgotten the record, or tried to resolve it
		s.resolveOrForget()
		s.callWithRetries(s.create(s.data, "a", email))
	case roll < 8 && s.cfg.TTL <= longestAwaitedTTL && !s.cfg.CreateOnly: // again after the record has expired
		s.sleep(s.cfg.TTL + s.chance.around(time.Second))
		s.callWithRetries(s.create(s.data, "a", email))
	}
	s.rememberScript(s) // its key may be read again at the end
}

// playDelete deletes a resource while other clients read it, retry its create, and perhaps delete it too.
// Then it reads the resource, and creates another one with its unique value, under a new key.
func (s *script) playDelete(id, email string) {
	concurrently(3+s.chance.below(2), func(i int) {
		switch i {
		case 1:
			s.callAt(s.cfg.Nodes[s.anyNode()], s.resource(id))
		case 2:
			s.callAt(s.cfg.Nodes[s.anyNode()], s.create(s.data, "a", email))
		default:
			s.callWithRetries(s.deleteResource(id))
		}
	})
	s.callAt(s.cfg.Nodes[s.anyNode()], s.resource(id))
	if email != "" {
		heir := s.newResourceScript(s.ctx, s.client)
		heir.data = heir.newData(email, "a")
		heir.callWithRetries(heir.create(heir.data, "a", email))
		s.rememberScript(heir)
	}
}

// deleteResource returns a call that deletes a resource. A release without deletes refuses it.
func (s *script) deleteResource(id string) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Delete, node)
		c.Resource = id
		return c, request{method: http.MethodDelete, url: node.API + "/resources/" + id}
	}
}

// newData returns the body of a create. Data of another variant is another request.
func (s *script) newData(email, variant string) string {
	unique := ""
	if email != "" {
		unique = fmt.Sprintf(`"email":%q,`, email)
	}
	return fmt.Sprintf(`{%s"owner":%q,"variant":%q,"pad":%q}`, unique, s.owner(), variant, s.pad)
}

// create returns a call that creates the resource. fingerprint is the variant of data.
func (s *script) create(data, fingerprint, email string) callBuilder {
	return func(node Node) (*history.Call, request) {
		c := s.newCall(history.Create, node)
		c.Fingerprint, c.Unique = fingerprint, email
		return c, request{
			method: http.MethodPost, url: node.API + "/create", header: http.Header{"Idempotency-Key": {fmt.Sprintf("%q", s.key)}},
			body: []byte(`{"data":` + data + `}`),
		}
	}
}
