package cluster

import (
	"context"
	"time"

	"github.com/onced/onced/fsm"
)

// Authenticate returns the access token with this secret, or nil if there is no valid one. It reads
// only this node's own state.
//
// A node that is not ready may have an old state or clock. It accepts only tokens that are certainly valid
// (local.go), and returns Ready's error for all others. A ready node checks their expiry by cluster time.
//
// A damaged node never learns of a revocation. It accepts only the roles that may ask what is wrong with it.
func (n *Node) Authenticate(_ context.Context, secret string) (*fsm.Token, error) {
	token := n.local.authenticate(secret)
	if role := token.GetRole(); n.state.Damaged() && role != fsm.Role_MONITOR && role != fsm.Role_OPERATOR {
		return nil, &unavailable{damaged: true}
	}
	if token == nil {
		if err := n.Ready(); err != nil {
			return nil, err
		}
		token = n.state.Authenticate(secret, n.Now())
	}
	if token != nil {
		n.uses.note(token, secret, n.Now()) // for ExchangeTokenUses
	}
	return token, nil
}

// Tokens returns all tokens in this node's own state, sorted by name.
func (n *Node) Tokens() []*fsm.Token { return n.state.Tokens() }

// ChangeToken runs a command on tokens. It returns once every reachable node has applied it, so
// that a revoked token is refused there. missed are the ids of the other nodes: they are down,
// partitioned or not ready.
func (n *Node) ChangeToken(ctx context.Context, c *fsm.Command) (o *fsm.Outcome, missed []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	if o, err = n.Propose(ctx, c); err != nil || o.Code != fsm.Code_OK {
		return o, nil, err
	}
	missed, err = n.committer.awaitAllApplied(ctx)
	return o, missed, err
}

// ExchangeTokenUses tells every other node when each token was last used, and learns the same from it
// (tokenuse.go). It returns the merged times.
func (n *Node) ExchangeTokenUses(ctx context.Context) TokenUses {
	uses, complete := n.uses.known(), true
	if len(n.state.Tokens()) == 0 {
		return uses
	}
	for _, node := range n.state.Meta().OtherNodes(n.cfg.NodeID) {
		answer, err := n.pinger.ping(ctx, node.Id, ping{Uses: &uses})
		if err != nil || answer.Uses == nil {
			complete = false
			continue
		}
		n.uses.notePeerKnows(*answer.Uses)
		uses = n.uses.merge(*answer.Uses)
	}
	if !complete {
		uses.Since = 0 // tells the caller that uses may be missing
	}
	return uses
}

// keepExchangingUses exchanges the uses of tokens every minute, and within a second if the peers lack one
// that matters.
func (n *Node) keepExchangingUses() {
	var exchangedAt time.Time
	for range every(n.context, time.Second) {
		if time.Since(exchangedAt) >= exchangeUsesEvery || len(n.state.Meta().Nodes) > 1 && n.uses.peersAreBehind() {
			exchangedAt = time.Now()
			n.ExchangeTokenUses(n.context)
		}
	}
}
