package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/internal/shell"
)

// This file handles a node that is started with a new address. The node announces it, and the
// leader stores it in the node table (membership.go).

// errOldAddressWorks: the address was not changed, as the node still responds at the old one.
var errOldAddressWorks = errors.New("it still responds at its registered address, so that address is kept")

// announceAddress gives the leader this node's address, if the cluster knows it by another one.
// Until the leader has stored the new address, only nodes that have it in their --peers find this
// node.
func (a *admin) announceAddress() {
	addr := a.cfg.RaftAdvertise
	if isUnspecified(addr) { // such as 0.0.0.0, which says nothing about this node
		if known := a.knownAddr(); isUnspecified(known) {
			a.log.Warn("nodes on other hosts cannot reach this one at its registered address: set a reachable one with --raft-advertise", "known", known)
		}
		return
	}
	for pause := time.Second; ; pause = min(2*pause, time.Minute) {
		known := a.outdatedAddr()
		if known == "" {
			return
		}
		err := a.runOnLeader(a.context, adminRequest{Op: "move", ID: a.cfg.NodeID, Addr: addr})
		switch {
		case a.context.Err() != nil:
			return
		case err == nil:
			a.log.Info("the cluster has stored this node's new address", "address", addr, "before", known)
			return
		case errors.Is(err, errOldAddressWorks):
			a.log.Info(fmt.Sprintf("the cluster reaches this node at another address than it was started with. To change that, run `onced node add %s %s` on a running node", a.cfg.NodeID, shell.Quoted(addr)), "known", known)
			return
		}
		a.log.Warn(fmt.Sprintf("this node's address differs from its registered address, which could not be updated. If the cluster has no leader, restart the other nodes with the current addresses of all nodes in --peers, including %s=%s. "+
			"If it has a leader and this persists, run `onced node add %[1]s %[2]s` on a running node", a.cfg.NodeID, shell.Quoted(addr)), "known", known, "error", err)
		if !sleep(a.context, pause) {
			return
		}
	}
}

// outdatedAddr returns the address by which the cluster knows this node, if that is not RaftAdvertise. It
// returns "" only once the node has caught up, or stops. Until then, raft's entry with the new address may be
// an uncommitted one, which the next leader replaces.
func (a *admin) outdatedAddr() string {
	for {
		caughtUp := a.ready.err() == nil
		if known := a.knownAddr(); known != "" && known != a.cfg.RaftAdvertise {
			return known
		}
		if caughtUp {
			return a.outdatedCommittedAddr()
		}
		if !sleep(a.context, checkInterval) {
			return ""
		}
	}
}

// outdatedCommittedAddr returns this node's address in the state's copy of raft's configuration, if that is not
// RaftAdvertise. A snapshot replaces the state first, so a node can have caught up while raft still has its uncommitted entry.
func (a *admin) outdatedCommittedAddr() string {
	encoded := a.membership.state.Meta().Configuration
	if len(encoded) == 0 {
		return ""
	}
	for _, s := range raft.DecodeConfiguration(encoded).Servers {
		if string(s.ID) == a.cfg.NodeID && string(s.Address) != a.cfg.RaftAdvertise {
			return string(s.Address)
		}
	}
	return ""
}

// knownAddr returns the address at which other nodes look for this node, or "" if it was removed or is joining.
// It returns RaftAdvertise only if neither the node table nor raft has another address.
func (a *admin) knownAddr() string {
	if addr := a.peers.RegisteredAddr(); addr != "" && addr != a.cfg.RaftAdvertise {
		return addr
	}
	if a.raft.joining() {
		return "" // raft has a configuration of the past
	}
	// A move changes the table first, and then raft. Its leader may have been lost in between.
	self, _ := a.raft.server(a.cfg.NodeID)
	return string(self.Address)
}

// passOnMove sends a peer's new address on to the leader. The peer gets no entries
// until the leader has that address, so it may not know a leader that was added recently.
func (a *admin) passOnMove(ctx context.Context, req adminRequest) error {
	leader, _ := a.raft.leader.get()
	if req.PassedOn || leader == "" || leader == a.cfg.NodeID {
		return errNotLeader
	}
	req.PassedOn = true
	return a.askLeader(ctx, leader, req)
}

// move changes the address of a node, on the leader. It refuses if that very node still responds at the
// old address: this one is known to work, while other nodes may be unable to reach the new one.
func (ms *membership) move(ctx context.Context, req adminRequest) error {
	node := ms.state.Meta().Node(req.ID)
	if node == nil {
		return fmt.Errorf("%w: %s", ErrUnknownNode, req.ID)
	}
	if len(ms.state.Meta().Nodes) > 1 && node.RaftAddr != req.Addr && !isUnspecified(node.RaftAddr) {
		if hello, err := ms.peers.Hello(ctx, node.RaftAddr); err == nil && bytes.Equal(hello.Incarnation, node.Incarnation) {
			return errOldAddressWorks
		}
	}
	req.Voter = node.Voter || slices.Contains(ms.raft.voters(), req.ID) // a voter stays one
	return ms.add(ctx, req)                                             // add also changes an address
}

// isUnspecified reports whether addr is a wildcard address, such as 0.0.0.0:7001.
func isUnspecified(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return net.ParseIP(host).IsUnspecified()
}
