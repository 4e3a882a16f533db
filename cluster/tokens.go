package cluster

import (
	"context"
	"fmt"
	"math"

	"github.com/onced/onced/fsm"
)

// Authenticate returns the token that has the secret text, or nil if there is none in this node's
// own state.
//
// The first lookup also serves a node that is not ready, and may have missed changes. It accepts a
// token only if that has not expired by any clock, and if no log entry that is yet to be applied
// changes it (unapplied). Only a ready node may refuse a token: it looks again, by cluster time.
// Any other node returns the error of Ready.
func (n *Node) Authenticate(_ context.Context, text string) (*fsm.Token, error) {
	behind := n.behindLog() // checked before the lookup, as the log may be applied at any moment
	now, ok := n.latest()
	if !ok {
		now = math.MaxInt64 // only tokens that never expire are accepted
	}
	if token := n.state.Authenticate(text, now); token != nil && !(behind && n.unapplied.tokens[token.Id]) {
		n.uses.note(token, text, n.Now())
		return token, nil
	}
	if err := n.Ready(); err != nil {
		return nil, err
	}
	token := n.state.Authenticate(text, n.Now())
	if token != nil {
		n.uses.note(token, text, n.Now())
	}
	return token, nil
}

// Tokens returns all tokens in this node's own state, sorted by name.
func (n *Node) Tokens() []*fsm.Token { return n.state.Tokens() }

// ChangeToken runs a command on tokens. It returns once every reachable node has applied it, so
// that a revoked token is refused everywhere. ErrConflict: a member runs a release without tokens,
// or does not answer, so it may run one.
func (n *Node) ChangeToken(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	o, err := n.Propose(ctx, c)
	if err != nil || o.Code != fsm.Code_OK {
		return o, err
	}
	_, err = n.awaitApplied(ctx)
	return o, err
}

// awaitLevel returns once the cluster has a feature level: a number that says which commands all
// members understand. The leader raises it soon after the last member is upgraded. ErrConflict: a
// member does not support the level, or does not answer. Below the level, each call costs a commit,
// and returns ErrUnavailable if there is no majority.
func (n *Node) awaitLevel(ctx context.Context, level uint32) error {
	reached := func() bool { return level == 0 || n.state.Meta().FeatureLevel >= level }
	// After a crash, this node may still have to apply the entry that raised the level.
	if !reached() && n.Barrier(ctx) != nil {
		return &unavailable{removed: n.ready.removed.Load()}
	}
	for tries := 0; !reached(); tries++ {
		for _, m := range n.otherMembers() {
			answer, err := n.pingPeer(ctx, m.Id, ping{})
			switch {
			case err != nil:
				return fmt.Errorf("%w: %s does not answer, and may run an older release: start or remove it first", ErrConflict, m.Id)
			case answer.Level < level:
				return fmt.Errorf("%w: %s runs an older release: upgrade it first", ErrConflict, m.Id)
			}
		}
		if err := n.backOff(ctx, tries, nil); err != nil {
			return &unavailable{}
		}
	}
	return nil
}

// awaitApplied returns once every node that answers, and is ready, has applied everything that
// was committed before the call. behind has the other members that may not have.
func (n *Node) awaitApplied(ctx context.Context) (behind []string, _ error) {
	if err := n.Barrier(ctx); err != nil {
		return nil, err
	}
	index := n.state.Applied()
	for _, m := range n.otherMembers() {
		for tries := 0; ; tries++ {
			answer, err := n.pingPeer(ctx, m.Id, ping{})
			if err == nil && answer.Applied >= index {
				break
			}
			if err != nil || !answer.Ready {
				behind = append(behind, m.Id)
				break
			}
			if err := n.backOff(ctx, tries, nil); err != nil {
				return nil, &unavailable{maybeApplied: true}
			}
		}
	}
	return behind, nil
}

// otherMembers returns all members except this node.
func (n *Node) otherMembers() (others []*fsm.Member) {
	for _, m := range n.state.Meta().Members {
		if m.Id != n.cfg.NodeID {
			others = append(others, m)
		}
	}
	return others
}
