package raftfix

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/fsm"
)

// PendingNodes makes raft's connections to its peers, even while a change of the nodes is in the log
// and not applied yet.
//
// Two lists say where the nodes are. Raft's configuration changes when an entry is stored. The node
// table, by which connections are made, changes when an entry is applied. Either may be the newer one:
//
//	n1, the leader, adds n4. n2 and n4 store all entries of that, and n1 dies
//	n2 needs the vote of n4, but has not applied the entries, so its table lacks n4
//
//	n3 has a new address. n2 applies the entry that changes it in the table
//	n1 dies before n2 has the next entry, which changes it in raft's configuration
//	n2 needs the vote of n3, and raft asks for it at the old address
//
// Nothing is applied until there is a leader again. So PendingNodes reads changes of the nodes from the
// log, up to raft's latest configuration. Those changes are committed, so no new leader can undo them:
// a leader changes the configuration only after it has applied all earlier changes of the nodes.
type PendingNodes struct {
	raft.StreamLayer // makes the connections
	Log              raft.LogStore
	Meta             func() *fsm.Meta // of the replicated state, as applied
	Table            NodeTable
}

// NodeTable is where connections look nodes up.
type NodeTable interface {
	// Knows reports whether it has the node of a peer.RaftTarget at that address.
	Knows(target string) bool
	Roster() (clusterID []byte, nodes []*fsm.Node)
	// SetNodes replaces the table, unless it is newer than index.
	SetNodes(clusterID []byte, nodes []*fsm.Node, index uint64)
}

// Dial connects to address, which is a peer.RaftTarget. If the table does not have that node there, or the
// node refuses the connection (it may be a new one), Dial updates the table from the log, and tries again.
func (p PendingNodes) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	c, err := p.StreamLayer.Dial(address, timeout)
	if err == nil {
		return c, nil
	}
	if refused := errors.As(err, new(*peer.Refusal)); !refused && p.Table.Knows(string(address)) {
		return c, err // a known node is unreachable
	}
	current, logErr := p.update(address)
	if logErr != nil {
		return nil, fmt.Errorf("dial %s for raft: look for its admission in the log: %w", address, logErr)
	}
	if current == "" {
		return nil, err
	}
	return p.StreamLayer.Dial(current, timeout)
}

// update brings the table up to date with the log, and returns where the table has raft's server at address.
// It returns "" if a second dial is useless: the server is unknown, or neither address nor table has changed.
func (p PendingNodes) update(address raft.ServerAddress) (raft.ServerAddress, error) {
	meta := p.Meta()
	servers, until, err := p.configuration(meta)
	if err != nil {
		return "", err
	}
	next, changedAt, err := p.foresee(meta, until)
	if err != nil {
		return "", err
	}
	if changedAt > 0 {
		p.Table.SetNodes(next.ClusterId, next.Nodes, changedAt)
	}
	_, nodes := p.Table.Roster()
	for _, server := range servers {
		for _, node := range nodes {
			isSought := peer.RaftTarget(server.ID, server.Address) == address && node.Id == string(server.ID)
			if moved := node.RaftAddr != string(server.Address); isSought && (moved || changedAt > 0) {
				return peer.RaftTarget(server.ID, raft.ServerAddress(node.RaftAddr)), nil
			}
		}
	}
	return "", nil
}

// configuration returns the servers of raft's latest configuration, and the index of its entry. The
// index is 0 if that entry is applied already.
func (p PendingNodes) configuration(meta *fsm.Meta) ([]raft.Server, uint64, error) {
	index, err := p.Log.LastIndex()
	for ; err == nil && index > meta.AppliedIndex; index-- {
		var entry raft.Log
		if err = p.Log.GetLog(index, &entry); err == nil && entry.Type == raft.LogConfiguration {
			return raft.DecodeConfiguration(entry.Data).Servers, index, nil
		}
	}
	if err != nil || len(meta.Configuration) == 0 {
		return nil, 0, err
	}
	return raft.DecodeConfiguration(meta.Configuration).Servers, 0, nil
}

// foresee predicts meta from the unapplied entries whose index is below until. changedAt is the index of
// the last of them that changes the nodes, or 0.
func (p PendingNodes) foresee(meta *fsm.Meta, until uint64) (_ *fsm.Meta, changedAt uint64, err error) {
	for index := meta.AppliedIndex + 1; index < until; index++ {
		var entry raft.Log
		if err := p.Log.GetLog(index, &entry); err != nil {
			return nil, 0, err
		}
		if entry.Type != raft.LogCommand {
			continue
		}
		next, err := fsm.Foresee(meta, entry.Term, entry.Data)
		if err != nil {
			return nil, 0, err
		}
		if !slices.Equal(next.Nodes, meta.Nodes) {
			changedAt = index
		}
		meta = next
	}
	return meta, changedAt, nil
}
