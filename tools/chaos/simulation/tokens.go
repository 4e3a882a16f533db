// This file checks that no node accepts a token that was revoked before that node was added. A new node that
// applies the log from entry 1 passes through states in which such a token is valid.

package simulation

import (
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/onced/onced/api"
)

// keepRevoking creates a token, uses it, and revokes it, again and again until the load ends.
func (c *client) keepRevoking() {
	for n := 1; !isClosed(c.stop); n++ {
		name := fmt.Sprintf("t%d", n)
		h := c.anyHost()
		created := c.send(h, request{method: http.MethodPost, path: "/v1/tokens", body: map[string]any{"name": name, "role": "monitor"}})
		var token struct {
			Secret string `json:"token"`
		}
		if created == nil || json.Unmarshal(created.body, &token) != nil || token.Secret == "" || !c.accepts(h, token.Secret) {
			c.pause(50*time.Millisecond, 200*time.Millisecond)
			continue
		}
		c.pause(200*time.Millisecond, 4*time.Second)
		c.revoke(api.Token{Name: name, Text: token.Secret})
	}
}

// revoke tries until the token is revoked, or the load ends.
func (c *client) revoke(token api.Token) {
	for ; !isClosed(c.stop); c.pause(50*time.Millisecond, 200*time.Millisecond) {
		a := c.send(c.anyHost(), request{method: http.MethodDelete, path: "/v1/tokens/" + token.Name})
		if a != nil && (a.status == http.StatusNoContent || a.problem == "not-found") { // by an earlier try
			c.trace.add("the token %s is revoked", token.Name)
			c.mu.Lock()
			c.revoked = append(c.revoked, token)
			c.mu.Unlock()
			return
		}
	}
}

// accepts reports whether the node of h serves a request that needs only a valid token, and no leader.
func (w *world) accepts(h *host, secret string) bool {
	a := w.send(h, request{method: http.MethodGet, path: "/v1/cluster/leader", token: secret})
	return a != nil && a.status == http.StatusOK
}

// tryRevokedTokens sends the node the tokens that were revoked before it was added: at its start, and whenever it has
// applied entries, until it is ready.
func (p *process) tryRevokedTokens() {
	h, w := p.host, p.host.world
	for {
		ready := p.node.Ready() == nil
		w.mu.Lock()
		revoked := h.revokedBefore
		w.mu.Unlock()
		for _, token := range revoked {
			if w.accepts(h, token.Text) {
				w.violate("%s accepts the token %s, which was revoked before that node was added", h.name, token.Name)
				return
			}
			w.reach("revoked-token-tried")
		}
		if ready {
			return
		}
		select {
		case <-p.applied:
		case <-p.dead:
			return
		}
	}
}
