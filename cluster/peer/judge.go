package peer

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"

	"github.com/onced/onced/internal/shell"
)

// This file decides which connections a node accepts. The dialer is the node that connects, and the
// acceptor the one that listens. The dialer must match the acceptor's roster by id and by incarnation.

// Code says why a connection was refused.
type Code byte

// The codes are part of the protocol: none is ever reused.
const (
	accepted Code = iota
	// CodeVersion: the acceptor speaks another version of the protocol.
	CodeVersion
	// CodeWrongNode: the dialer expected another node at this address, or did not say which.
	CodeWrongNode
	// CodeSameID: the dialer has the same id as the acceptor.
	CodeSameID
	// CodeReplaced: one of the two knows the other by another data directory.
	CodeReplaced
	// CodeOtherCluster: the two belong to different clusters.
	CodeOtherCluster
	// CodeNotFormed: one of the two belongs to no cluster yet.
	CodeNotFormed
	// CodeUnknownNode: the dialer is not in the acceptor's node table, or not in its list of
	// peers if it has no cluster yet.
	CodeUnknownNode
	// CodeNotJoining: the acceptor does not wait to be admitted, or not to this cluster.
	CodeNotJoining
	// CodeNotReady: the acceptor is starting or stopping, or one of the two has yet to learn of a
	// change of nodes. This passes by itself.
	CodeNotReady
	// CodeUnproven: a certificate is missing, from another cluster, or that of another node.
	CodeUnproven
	// CodeListDiffers: two nodes that form a cluster were given different lists of peers.
	CodeListDiffers
	// CodeSeedDiffers: two nodes that form a cluster do not begin with the same backup.
	CodeSeedDiffers
)

// level returns the log level of a refusal. The two codes named here occur at every start, and
// are harmless.
func (c Code) level() slog.Level {
	switch c {
	case CodeNotReady:
		return slog.LevelDebug
	case CodeNotFormed:
		return slog.LevelInfo
	}
	return slog.LevelWarn
}

// Refusal is the error of a connection that was made, but not accepted.
type Refusal struct {
	Code   Code
	Reason string // one line that says what to do
	By     string // the node that refused
}

func (r *Refusal) Error() string { return fmt.Sprintf("refused by %s: %s", r.By, r.Reason) }

// local is a copy of what a node knows about itself and its cluster. judge decides by it.
type local struct {
	id              string
	addr            string
	incarnation     tag
	seed            string // SHA-256 of the backup that the data directory began with, or empty
	roster          roster // the cluster and its nodes; empty until the node belongs to one
	list            []Peer // Config.Peers
	joinAddr        string // Config.Join
	joined          bool   // a running cluster admitted the node
	awaitsBootstrap bool   // it forms no new cluster before `onced node bootstrap`
}

// joining reports whether l was started with --join, and still waits to be admitted.
func (l local) joining() bool { return l.joinAddr != "" && !l.roster.formed() }

// addable reports whether l belongs to no cluster, and may be added to a running one.
func (l local) addable() bool { return l.joining() || l.awaitsBootstrap && !l.roster.formed() }

// addrOf returns the address of a node in the roster or in the list of peers, or "".
func (l local) addrOf(id string) string {
	for _, p := range append(l.roster.list(), l.list...) {
		if p.ID == id {
			return p.Addr
		}
	}
	return ""
}

// joinsVia reports whether l may join a cluster with these nodes. The operator must have named
// the address of one of them, with --join or in the list of peers.
func (l local) joinsVia(r roster) bool {
	if l.joinAddr != "" {
		_, ok := r.at(l.joinAddr)
		return ok
	}
	return slices.ContainsFunc(l.list, func(p Peer) bool {
		_, ok := r.at(p.Addr)
		return ok && p.ID != l.id
	})
}

// verdict is empty if a connection is accepted. Otherwise it says why not.
type verdict struct {
	Code   Code
	Reason string
}

func refuse(code Code, format string, args ...any) verdict {
	return verdict{code, fmt.Sprintf(format, args...)}
}

// replaced returns the refusal of a node that the cluster knows by another data directory.
func replaced(id, addr string) verdict {
	return refuse(CodeReplaced, "this cluster knows %s by another data directory: is its volume mounted? If that is lost, remove the node with `onced node remove %[1]s` (or DELETE /v1/cluster/nodes/%[1]s) on a running one, then start this one empty, with --join %[2]s"+andAddIt+withoutQuorum, id, shell.Quoted(addr))
}

// andAddIt follows the advice to use --join after a lost disk. A node refuses that flag beside --peers.
const andAddIt = ` in place of --peers (unless it awaits a bootstrap), and add it: see "A disk is lost" in docs/runbook.md`

// SeeAddingANode follows the advice to use --join for a new or removed node. A node refuses that flag beside --peers.
const SeeAddingANode = ` (use --join in place of --peers, unless the node awaits a bootstrap: see "Add or remove a node" in docs/runbook.md)`

// withoutQuorum ends the advice for a lost disk. A node cannot tell how many others have lost theirs.
const withoutQuorum = `. That needs a quorum: without one, see "A majority of the disks is lost" in docs/runbook.md`

// judge decides whether this node accepts a connection. In the dialer's preface, tag{} means "none".
// Index is the log index of a roster: the side with the higher one has the newer roster.
func judge(self local, dialer preface) verdict {
	otherDirectory := dialer.WantIncarnation != tag{} && dialer.WantIncarnation != self.incarnation // it expects another directory
	asksItself := dialer.Purpose == forHello && dialer.Incarnation == self.incarnation              // a hello to its own address
	switch {
	case dialer.WantID != "" && dialer.WantID != self.id:
		return refuse(CodeWrongNode, "this is %s, not %s: correct the address of %[2]s", self.id, dialer.WantID)
	case dialer.ID == self.id && !asksItself:
		return refuse(CodeSameID, "the node that responds at %s is %s itself: two nodes were started with one id, or one address was given to two", self.addr, self.id)
	// The clusters are compared before the data directories. Nodes of two clusters never know each
	// other's directories, and this is no reason to remove one of them.
	case dialer.Cluster != tag{} && self.roster.formed() && dialer.Cluster != self.roster.Cluster:
		return refuse(CodeOtherCluster, "%s belongs to cluster %s and %s to cluster %s: correct the addresses, or start the one that does not belong here with its own data directory", self.id, self.roster.Cluster, dialer.ID, dialer.Cluster)
	case otherDirectory && self.roster.formed() && dialer.Cluster == self.roster.Cluster && dialer.Index < self.roster.Index: // the dialer has an older roster
		return refuse(CodeNotReady, "%s has yet to learn that %s was replaced", dialer.ID, self.id)
	case otherDirectory:
		return refuse(CodeReplaced, "%s runs on another data directory than %s knows it by: is its volume mounted? If that is lost, remove the node with `onced node remove %[1]s` (or DELETE /v1/cluster/nodes/%[1]s) on a running one, then start it empty, with --join %[3]s"+andAddIt+withoutQuorum, self.id, dialer.ID, joinVia(self, dialer))
	}
	switch dialer.Purpose {
	case forHello:
		return judgeHello(self, dialer)
	case forAdmit:
		return judgeAdmitter(self, dialer)
	default:
		return judgeFromCluster(self, dialer)
	}
}

// joinVia returns the address to name with --join in an error message: the dialer's, if it is known.
func joinVia(self local, dialer preface) string {
	if addr := self.addrOf(dialer.ID); addr != "" {
		return shell.Quoted(addr)
	}
	return "<address of a running node>"
}

// judgeFromCluster judges connections for raft and for commands. Only the cluster's nodes make them.
func judgeFromCluster(self local, dialer preface) verdict {
	switch {
	case !self.roster.formed():
		return refuse(CodeNotFormed, "%s belongs to no cluster yet", self.id)
	case dialer.Cluster == tag{}:
		return refuse(CodeNotFormed, "%s belongs to no cluster yet and may only say hello", dialer.ID)
	case dialer.WantID == "" || dialer.WantIncarnation == tag{}:
		return refuse(CodeWrongNode, "%s did not say which node and data directory it expects here", dialer.ID)
	}
	return judgeDialer(self, dialer)
}

// judgeDialer decides whether the dialer belongs to this node's cluster.
func judgeDialer(self local, dialer preface) verdict {
	listed, known := self.roster.node(dialer.ID)
	newer := dialer.Cluster == self.roster.Cluster && dialer.Index > self.roster.Index // the dialer has a newer roster
	switch {
	case known && listed.Incarnation == dialer.Incarnation:
		return verdict{}
	case newer && dialer.Purpose == forCommands: // unlike raft, commands can wait until this node catches up
		return refuse(CodeNotReady, "%s has yet to learn that %s was added", self.id, dialer.ID)
	case newer:
		// This node has yet to apply the entry that admitted the dialer. The dialer may even be the
		// leader that sends this entry.
		return verdict{}
	case known:
		return replaced(dialer.ID, self.addr)
	case dialer.Cluster == self.roster.Cluster:
		return refuse(CodeUnknownNode, "%s is not a node of this cluster: if it was removed, stop it; to have it back, start it empty, with --join %s, and add it"+SeeAddingANode, dialer.ID, shell.Quoted(self.addr))
	}
	return refuse(CodeUnknownNode, "this cluster does not know %s: start it with --join %s, and add it with `onced node add %[1]s <its address>`"+SeeAddingANode, dialer.ID, shell.Quoted(self.addr))
}

func judgeHello(self local, dialer preface) verdict {
	switch {
	case self.roster.formed():
		return judgeDialer(self, dialer)
	case self.joining(), // any node may be about to add this one
		self.addable() && dialer.Cluster != tag{}, // it waits for Bootstrap, but a running cluster may add it instead
		self.addrOf(dialer.ID) != "":              // the dialer is in its list of peers
		return verdict{}
	}
	return refuse(CodeUnknownNode, "%s was started with a list of peers that does not name %s: give all nodes of a new cluster the same --peers, or start a node that is to be added with --join", self.id, dialer.ID)
}

// judgeAdmitter decides whether the dialer may offer to add this node to its cluster. If so, it
// sends the cluster's roster next, which judgeAdmission judges.
func judgeAdmitter(self local, dialer preface) verdict {
	switch {
	case dialer.Cluster == tag{}:
		return refuse(CodeNotFormed, "%s belongs to no cluster itself", dialer.ID)
	case dialer.WantID == "" || dialer.WantIncarnation == tag{}:
		return refuse(CodeWrongNode, "%s did not say which node and data directory it admits", dialer.ID)
	case self.addable(), self.joined: // if it has joined, the dialer may be repeating its offer
		return verdict{}
	}
	return refuse(CodeNotJoining, "%s is not waiting to join a cluster: start it empty, with --join %s"+SeeAddingANode, self.id, joinVia(self, dialer))
}

// judgeAdmission decides whether this node joins the cluster whose roster is table. If it has
// joined that cluster before, it accepts again, because the first response may have been lost.
func judgeAdmission(self local, dialer preface, table roster) verdict {
	if self.roster.formed() {
		if self.joined && table.Cluster == self.roster.Cluster {
			return verdict{}
		}
		return refuse(CodeNotJoining, "%s belongs to cluster %s", self.id, self.roster.Cluster)
	}
	if table.Cluster != dialer.Cluster {
		return refuse(CodeOtherCluster, "%s belongs to cluster %s and admits to cluster %s", dialer.ID, dialer.Cluster, table.Cluster)
	}
	if by, ok := table.node(dialer.ID); !ok || by.Incarnation != dialer.Incarnation {
		return refuse(CodeUnknownNode, "%s is not a node of the cluster that it admits to", dialer.ID)
	}
	if me, ok := table.node(self.id); !ok || me.Incarnation != self.incarnation {
		return refuse(CodeReplaced, "the admission is for another data directory of %s", self.id)
	}
	if !self.joinsVia(table) {
		return refuse(CodeNotJoining, "%s waits to join the cluster of %s, which is not the address of a node here: start it with --join and a node's address, written as the cluster writes it (such as %s)", self.id, cmp.Or(self.joinAddr, names(self.list)), table.Nodes[0].Addr)
	}
	return verdict{}
}
