package cluster

import (
	"bytes"
	"context"
	"encoding/hex"
	"maps"
	"sync"
	"time"

	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/cluster/status"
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
		return nil, &unavailable{cause: ErrDamaged}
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

// ExchangeTokenUses tells every other node when each token was last used, and learns the same from it.
// It returns the merged times.
func (n *Node) ExchangeTokenUses(ctx context.Context) TokenUses {
	uses, complete := n.uses.known(), true
	if len(n.state.Tokens()) == 0 {
		return uses
	}
	for _, node := range n.state.Meta().OtherNodes(n.cfg.NodeID) {
		response, err := n.pinger.ping(ctx, node.Id, ping{Uses: &uses})
		if err != nil || response.Uses == nil {
			complete = false
			continue
		}
		n.uses.notePeerKnows(*response.Uses)
		uses = n.uses.merge(*response.Uses)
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

// TokenUses says when each token was last used on any node, in Unix milliseconds. It is for people
// who want to know whether a token can be revoked.
type TokenUses struct {
	// Since is the time from which uses are known, or 0 if some node did not report its uses. After a
	// crash, a last use can be up to a minute too early. A node that is killed loses the uses of its
	// last second, or of the time in which it was cut off.
	Since int64 `json:"since"`
	// Last has the last uses by the id of the token.
	Last map[string]int64 `json:"last"`
	// Old has the last uses of secrets that a rotation has replaced. Its key is rotationOf(token).
	Old map[string]int64 `json:"old,omitempty"`
}

// rotationOf returns a key that changes with each rotation of t. So uses from before the latest
// rotation do not count as uses of an old secret.
func rotationOf(t *fsm.Token) string { return t.Id + "/" + hex.EncodeToString(t.Secrets[0].Digest[:4]) }

// OldSecretUsed returns when a replaced secret of t was last used, or 0.
func (u TokenUses) OldSecretUsed(t *fsm.Token) int64 { return u.Old[rotationOf(t)] }

// tokenUses has the uses that this node knows of. They are in memory only, since a log entry for
// each use would make every replay a write. Each node exchanges them with the others every minute,
// and once more when it stops. So they survive a rolling restart:
//
//	10:00  n1 stops, and reports to n2 that the token "shop" was used on it at 9:59
//	10:01  n1 starts again, knows nothing, and learns all from n2
//
// A node that is killed reports nothing, and a token that only it has seen would look unused. So a node reports
// a use within a second if it is a minute later than the last one that its peers know.
type tokenUses struct {
	state *state.State

	mu sync.Mutex
	TokenUses
	atPeer TokenUses // what a peer knew after the last exchange
}

const exchangeUsesEvery = time.Minute

// note records that t was used with one of its secrets. The first of t.Secrets is the current one.
func (u *tokenUses) note(t *fsm.Token, secret string, now int64) {
	old := len(t.Secrets) > 1 && !bytes.Equal(fsm.SecretDigest(secret), t.Secrets[0].Digest)
	u.mu.Lock()
	defer u.mu.Unlock()
	u.Last[t.Id] = now
	if old {
		u.Old[rotationOf(t)] = now
	}
}

// merge adds the uses that another node has reported, and returns all that are now known here.
func (u *tokenUses) merge(reported TokenUses) TokenUses {
	u.mu.Lock()
	defer u.mu.Unlock()
	last, old := map[string]int64{}, map[string]int64{}
	for _, t := range u.state.Tokens() { // revoked ones are forgotten
		if at := max(u.Last[t.Id], reported.Last[t.Id]); at != 0 {
			last[t.Id] = at
		}
		if at := max(u.OldSecretUsed(t), reported.OldSecretUsed(t)); at != 0 {
			old[rotationOf(t)] = at
		}
	}
	u.Last, u.Old = last, old
	if reported.Since != 0 {
		u.Since = min(u.Since, reported.Since)
	}
	return TokenUses{u.Since, maps.Clone(last), maps.Clone(old)}
}

func (u *tokenUses) notePeerKnows(reported TokenUses) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.atPeer = reported
}

// peersAreBehind reports whether a token or an old secret was used a minute or more after its last use that a peer knows.
func (u *tokenUses) peersAreBehind() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	ahead := func(here, there map[string]int64) bool {
		for id, at := range here {
			if at-there[id] >= exchangeUsesEvery.Milliseconds() {
				return true
			}
		}
		return false
	}
	return ahead(u.Last, u.atPeer.Last) || ahead(u.Old, u.atPeer.Old)
}

func (u *tokenUses) known() TokenUses { return u.merge(TokenUses{}) }

const (
	oldSecretInUse = 15 * time.Minute
	tokenInUse     = 7 * 24 * time.Hour
	expiryNotice   = 14 * 24 * time.Hour
)

// endingSecrets returns the secrets of tokens that are ending at now. All times are Unix milliseconds.
// The first of a token's Secrets is the current one. The others were replaced by rotations.
func endingSecrets(tokens []*fsm.Token, uses TokenUses, now int64) (ending []status.EndingToken) {
	for _, t := range tokens {
		if used := uses.OldSecretUsed(t); len(t.Secrets) > 1 && now-used < oldSecretInUse.Milliseconds() {
			// If several secrets were replaced, the one in use may be the oldest that still works.
			ends := t.Secrets[1].ExpiresAt
			for _, s := range t.Secrets[2:] {
				if s.ExpiresAt > used {
					ends = min(ends, s.ExpiresAt)
				}
			}
			ending = append(ending, status.EndingToken{Name: t.Name, Secret: status.OldSecret, EndsAt: status.Stamp(ends), UsedAt: status.Stamp(used)})
		}
		notice := min(expiryNotice.Milliseconds(), (t.ExpiresAt-t.CreatedAt)/3)
		expiresSoon := t.ExpiresAt != 0 && t.ExpiresAt-now < notice
		if used := uses.Last[t.Id]; expiresSoon && now-used < tokenInUse.Milliseconds() {
			ending = append(ending, status.EndingToken{Name: t.Name, Secret: status.CurrentSecret, EndsAt: status.Stamp(t.ExpiresAt), UsedAt: status.Stamp(used)})
		}
	}
	return ending
}
