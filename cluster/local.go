package cluster

import (
	"fmt"
	"math"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/fsm"
)

// local decides what a node can decide from its own state, without the leader: retries of completed
// requests, and tokens. It also does so while there is no quorum.
type local struct {
	*process  // has the settings (cfg) and the metrics (met)
	state     *state.State
	clock     *watchedClock
	unapplied unapplied // set at the start, and never changed
	admission admission // likewise
	peers     *peer.Transport
}

// predatesNode reports whether the state is from before this node's admission. It may then have tokens that
// were revoked long ago, and responses that were erased. A founder has no admission until the cluster is bound.
func (l *local) predatesNode() bool {
	meta := l.state.Meta()
	return (meta.Bound() || l.peers.Joined()) && !l.admission.isIn(meta)
}

// mayBeWithdrawn reports whether an entry that forgets or erases the key is still unapplied after a restart (see type
// unapplied). Call it before the lookup: if the entry were applied between lookup and call, the old record would be served.
func (l *local) mayBeWithdrawn(namespace, key string) bool {
	return l.unapplied.keys[fsm.Key{Namespace: namespace, Key: key}] && l.behindLog()
}

// decide decides a retry from this node's state, or returns nil if c must go through the log. The state
// may be outdated, so decide trusts only a completed record that does not expire within MaxClockSkew.
// Such a record changes only if an operator forgets it.
// known says whether it has seen a record of the key.
func (l *local) decide(c *fsm.Command) (_ *fsm.Outcome, known bool, _ error) {
	if loading, _, _ := l.state.Loading(); loading || c.Kind == fsm.Kind_CANCEL || c.Kind == fsm.Kind_BATCH || l.state.Meta().FeatureLevel < fsm.OldestLevel || l.predatesNode() {
		return nil, false, nil
	}
	if c.FormerNamespace != "" { // if that has a record too, the state machine chooses between the two
		if rec, err := l.state.Lookup(c.FormerNamespace, c.Key); rec != nil || err != nil {
			return nil, rec != nil, err
		}
	}
	if l.mayBeWithdrawn(c.Namespace, c.Key) {
		return nil, false, nil
	}
	rec, err := l.state.Lookup(c.Namespace, c.Key)
	if err != nil {
		return nil, false, fmt.Errorf("look up key: %w", err)
	}
	// AS_SAME: it was refused as the duplicate of another key's request, and may still run (fsm/same.go).
	if rec == nil || rec.State != fsm.State_COMPLETED || rec.Withheld == fsm.Withheld_AS_SAME {
		return nil, rec != nil, nil
	}
	now, ok := l.latest()
	if !ok || rec.Expired(now+l.cfg.MaxClockSkew.Milliseconds()) {
		return nil, true, nil
	}
	shown := now // tells the client how long the record is kept. now may be ahead, so prefer cluster time
	if l.clock.IsAnnounced() {
		shown = l.clock.Now()
	}
	reused := rec.ReusedBy(c) // the key was first used for another request, or in another API
	// A gateway of 0.4.0 or 0.5.0 that has just started sends a fingerprint of 0.1.0, and needs OUTDATED.
	if reused && c.Surface == fsm.Surface_SURFACE_GATEWAY && c.Level < fsm.SpellingLevel {
		return nil, true, nil
	}
	if reused {
		o := rec.RefuseReuse(c)
		o.Time = shown
		return o, true, nil
	}
	l.met.localReplays.Inc()
	return &fsm.Outcome{Code: fsm.Code_REPLAY, Record: rec, Time: shown}, true, nil
}

// latest returns the time by which this node judges whether a record or a token has expired. It must
// not be too early, so it is the later of the node's wall clock and cluster time (package clock).
//
// It returns false if neither can be trusted: no leader has announced the time since the start, and
// the wall clock is more than MaxClockSkew behind the log.
func (l *local) latest() (int64, bool) {
	announced := l.clock.IsAnnounced()
	wall, now := l.cfg.Clock().UnixMilli(), max(l.clock.Latest(), l.unapplied.time)
	return max(wall, now), announced || wall+l.cfg.MaxClockSkew.Milliseconds() >= now
}

// authenticate returns the token with this secret, if this node is sure that it is valid:
// it has not expired by any clock, and no unapplied entry changes it. Otherwise it returns nil.
func (l *local) authenticate(secret string) *fsm.Token {
	if l.predatesNode() {
		return nil
	}
	behind := l.behindLog() // before the lookup, for the same reason as in mayBeWithdrawn
	now, ok := l.latest()
	if !ok {
		now = math.MaxInt64 // only tokens that never expire are accepted
	}
	token := l.state.Authenticate(secret, now)
	if token != nil && behind && l.unapplied.tokens[token.Id] {
		return nil
	}
	return token
}

// behindLog reports whether the state is still older than the log was at the start.
func (l *local) behindLog() bool { return l.state.Applied() < l.unapplied.lastIndex }

// unapplied summarizes the log entries that the state did not contain when the node started. A node
// that is killed loses what it applied since the last flush. It applies that again once it hears a
// leader. Until then its state is older than what it has shown to clients.
//
// For example, the state ends with entry 100 and the log with entry 120, and entry 110 forgets key
// k and revokes token t. Until entry 120 is applied, this node does not decide by itself about k or
// t. Other completed records, and other tokens, are valid until they expire.
type unapplied struct {
	keys      map[fsm.Key]bool // the keys that the entries forget or erase
	tokens    map[string]bool  // ids of the tokens that they rotate or revoke
	lastIndex uint64           // of the last command, because State.Applied does not count raft's own entries
	time      int64            // the latest cluster time in them, in ms
}

func (u *unapplied) note(entry *raft.Log) error {
	if entry.Type != raft.LogCommand {
		return nil
	}
	u.lastIndex = entry.Index
	time, withdrawn, err := fsm.ReadWithdrawn(entry.Data) // withdrawn: the keys and tokens that it invalidates
	u.time = max(u.time, time)
	for _, key := range withdrawn.Keys {
		u.keys[key] = true
	}
	for _, id := range withdrawn.Tokens {
		u.tokens[id] = true
	}
	return err
}
