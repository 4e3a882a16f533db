package cluster

import (
	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
)

// unapplied is what the log had after the state when the node started. A node that is killed loses
// what it applied since the last flush, and applies it again from its log once it hears a leader.
// Until then its state is older than what it has shown to clients.
//
// For example, the state ends with entry 100 and the log with entry 120, and entry 110 forgets key
// k and revokes token t. Until entry 120 is applied, this node does not decide by itself about k or
// t. Other completed records, and other tokens, are valid until they expire.
type unapplied struct {
	keys   map[fsm.Key]bool // that an entry forgets
	tokens map[string]bool  // ids of those that an entry rotates or revokes
	until  uint64           // index of the last entry
	time   int64            // the latest of all entries, in ms
}

// note adds the next entry.
func (u *unapplied) note(entry *raft.Log) error {
	u.until = entry.Index
	if entry.Type != raft.LogCommand {
		return nil
	}
	time, withdrawn, err := fsm.ReadWithdrawn(entry.Data)
	u.time = max(u.time, time)
	if u.keys == nil {
		u.keys, u.tokens = map[fsm.Key]bool{}, map[string]bool{}
	}
	for _, key := range withdrawn.Keys {
		u.keys[key] = true
	}
	for _, id := range withdrawn.Tokens {
		u.tokens[id] = true
	}
	return err
}

// behindLog reports whether the state is still older than the log was at the start.
func (n *Node) behindLog() bool {
	applied := n.state.Applied()
	return applied < n.unapplied.until
}
