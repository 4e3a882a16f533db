// This file has what a run with Options.Shapes knows about its cluster's shape: which nodes it has, and
// which of them vote. The operator (operator.go) changes that shape.

package simulation

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
)

// setup is what the seed decides about a cluster before it starts.
type setup struct {
	founders        int
	awaitsBootstrap bool // the nodes have --await-bootstrap, so a new one needs no --join
	// A new node catches up from entry 1 if the leader still has that, and otherwise from a snapshot.
	snapshotEntries, trailingEntries uint64
}

// The values of snapshotEntries and trailingEntries.
const fewSnapshotEntries, fewTrailingEntries, moreThanARunHas = 16, 4, 1 << 20

func newSetup(o Options) setup {
	s := setup{founders: nodes, snapshotEntries: fewSnapshotEntries, trailingEntries: fewTrailingEntries}
	if !o.Shapes {
		return s
	}
	d := newDice(o.Seed, 2)
	s.founders, s.awaitsBootstrap = []int{1, 2, 3, 5}[o.Seed%4], d.happens(0.5)
	switch d.below(3) {
	case 0: // no snapshots
		s.snapshotEntries = moreThanARunHas
	case 1: // snapshots, but the log stays whole
		s.trailingEntries = moreThanARunHas
	}
	return s
}

// members returns the hosts whose nodes belong to the cluster, or are being added to it or removed from it.
func (w *world) members() []*host {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.hosts), func(h *host) bool { return h.outsider })
}

func (w *world) others(h *host) []*host { return without(w.all(), h) }

func without[T comparable](all []T, one T) []T {
	return slices.DeleteFunc(slices.Clone(all), func(other T) bool { return other == one })
}

// listPeers writes the current addresses of the members into the configuration of hosts, and takes --join
// out of it. A node reads its configuration at its next start.
func (w *world) listPeers(hosts ...*host) {
	peers := peersOf(w.members())
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range hosts {
		h.join, h.peers = "", peers
	}
}

func peersOf(hosts []*host) (peers []cluster.Peer) {
	for _, h := range hosts {
		peers = append(peers, cluster.Peer{ID: h.id, Addr: h.addr})
	}
	return peers
}

// committed returns the Meta of the most advanced state that any node has had. It has the latest node table
// and Raft configuration that are known to be committed.
func (w *world) committed() *fsm.Meta {
	for _, h := range w.all() {
		if p := h.up(); p != nil {
			w.noteApplied(p.node.Meta())
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.applied
}

func (w *world) noteApplied(meta *fsm.Meta) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if meta.GetAppliedIndex() > w.applied.GetAppliedIndex() {
		w.applied = meta
	}
}

// voters returns the ids of the voters in the committed configuration.
func (w *world) voters() []string { return votersOf(w.committed().Configuration) }

// votersOf returns the ids of the voters in an encoded Raft configuration.
func votersOf(configuration []byte) (ids []string) {
	for _, s := range raft.DecodeConfiguration(configuration).Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// serverOf returns a node's entry in the Raft configuration of meta.
func serverOf(meta *fsm.Meta, id string) (_ raft.Server, ok bool) {
	for _, s := range raft.DecodeConfiguration(meta.Configuration).Servers {
		if string(s.ID) == id {
			return s, true
		}
	}
	return raft.Server{}, false
}

// addressesStored reports whether the node table and Raft's configuration both have the current addresses of
// hosts. Only the operator may call it while faults are injected, as it changes the addresses.
func (w *world) addressesStored(hosts ...*host) bool {
	meta := w.committed()
	return !slices.ContainsFunc(hosts, func(h *host) bool {
		s, _ := serverOf(meta, h.id)
		return string(s.Address) != h.addr || meta.Node(h.id).GetRaftAddr() != h.addr
	})
}

// settled reports whether no change is left to do: the cluster has exactly the members, at their addresses.
// Each is ready, has applied that configuration, and has its vote if it was added as a voter.
func (w *world) settled() bool {
	meta, members := w.committed(), w.members()
	if len(meta.Nodes) != len(members) || !w.addressesStored(members...) {
		return false
	}
	voters := votersOf(meta.Configuration)
	return !slices.ContainsFunc(members, func(h *host) bool {
		p := h.up()
		return p == nil || p.node.Ready() != nil || !bytes.Equal(p.node.Meta().Configuration, meta.Configuration) ||
			meta.Node(h.id).GetVoter() && !slices.Contains(voters, h.id)
	})
}

// knows reports whether the roster on the disk of h has the node of other, with its current data directory.
func (h *host) knows(other *host) bool {
	var identity struct {
		Incarnation json.RawMessage `json:"incarnation"`
	}
	return json.Unmarshal(other.currentDisk().savedIdentity(), &identity) == nil && bytes.Contains(h.currentDisk().savedIdentity(), identity.Incarnation)
}

func (w *world) describeShape() string {
	meta := w.committed()
	if len(meta.GetConfiguration()) == 0 {
		return "no node has applied a Raft configuration"
	}
	var s strings.Builder
	fmt.Fprintf(&s, "Raft has committed %v, and the node table has", raft.DecodeConfiguration(meta.Configuration).Servers)
	for _, node := range meta.Nodes {
		fmt.Fprintf(&s, " %s=%s", node.Id, node.RaftAddr)
	}
	return s.String()
}

// reach counts a situation for Report.Reached.
func (w *world) reach(situation string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reached[situation]++
}

// noteCatchUp counts how a new node has begun to catch up, if m is the first message that gives it anything.
func (h *host) noteCatchUp(m message) {
	var from string
	switch r := m.request.(type) {
	case *raft.AppendEntriesRequest:
		if len(r.Entries) > 0 && r.Entries[0].Index == 1 {
			from = "entry-1"
		}
	case *raft.InstallSnapshotRequest:
		from = "snapshot"
	}
	if from != "" && h.catchesUp.CompareAndSwap(true, false) {
		h.world.reach("catch-up-from-" + from)
	}
}
