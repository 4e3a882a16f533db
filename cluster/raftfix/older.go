package raftfix

import (
	"bytes"
	"errors"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/peer"
)

// Releases up to 0.14.0 lack three corrections of the messages that they send. This file makes them at
// the receiver, as far as a message shows the mistake.

// withSenderID returns a header whose address has the sender's id, as if the sender had WithIDs.
func withSenderID(header raft.RPCHeader) raft.RPCHeader {
	if len(header.Addr) > 0 && !bytes.Contains(header.Addr, []byte("@")) {
		header.Addr = []byte(peer.RaftTarget(raft.ServerID(header.ID), raft.ServerAddress(header.Addr)))
	}
	return header
}

var errMixed = errors.New("the message has an entry of a later term than its own")

// checkSendable refuses entries that Transport.AppendEntries would not have sent: a mix of two logs (ended),
// and this node's uncommitted removal (removes).
func (f *filter) checkSendable(sent *raft.AppendEntriesRequest) error {
	if n := len(sent.Entries); n > 0 && sent.Entries[n-1].Term > sent.Term {
		return errMixed
	}
	if removes(sent, f.node.ID) {
		return errLeaving
	}
	return nil
}
