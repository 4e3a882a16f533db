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
// requests come again: at once, after an operator has forgotten the record, or after it has
// expired. All calls are recorded in the history, which is checked after the load.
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
	if first.Answer != nil && first.Answer.Status == http.StatusCreated {
		s.rememberResource(first.Answer.Resource, s.key)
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
	case roll < 8 && s.cfg.TTL <= longestAwaitedTTL: // again after the record has expired
		s.sleep(s.cfg.TTL + s.chance.around(time.Second))
		s.callWithRetries(s.create(s.data, "a", email))
	}
	s.rememberScript(s) // its key may be read again at the end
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
