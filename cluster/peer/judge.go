package peer

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
)

// This file decides which connections a node accepts. The dialer is the node that connects, and the
// acceptor the one that listens. Each connection begins with the dialer's preface (wire.go).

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
	roster          roster // the cluster and its nodes; without a cluster, it is not formed
	list            []Peer // Config.Peers
	joinAddr        string // Config.Join
	joined          bool   // a running cluster admitted the node
	awaitsBootstrap bool   // it forms no new cluster before Bootstrap is called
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
	return refuse(CodeReplaced, "this cluster knows %s by another data directory: is its volume mounted? If that is lost, remove the node with `onced node remove %[1]s` (or DELETE /v1/cluster/nodes/%[1]s) on a running one, then start this one empty, with --join %[2]s, and add it", id, addr)
}

// judge decides whether l accepts a connection that begins with p.
func judge(l local, p preface) verdict {
	otherDirectory := p.WantIncarnation != tag{} && p.WantIncarnation != l.incarnation
	switch {
	case p.WantID != "" && p.WantID != l.id:
		return refuse(CodeWrongNode, "this is %s, not %s: correct the address of %[2]s", l.id, p.WantID)
	case p.ID == l.id && (p.Purpose != forHello || p.Incarnation != l.incarnation): // a node may ask who is at its own address
		return refuse(CodeSameID, "the node that answers at %s is %s itself: two nodes were started with one id, or one address was given to two", l.addr, l.id)
	// The clusters are compared before the data directories. Nodes of two clusters never know each
	// other's directories, and this is no reason to remove one of them.
	case p.Cluster != tag{} && l.roster.formed() && p.Cluster != l.roster.Cluster:
		return refuse(CodeOtherCluster, "%s belongs to cluster %s and %s to cluster %s: correct the addresses, or start the one that does not belong here with its own data directory", l.id, l.roster.Cluster, p.ID, p.Cluster)
	case otherDirectory && l.roster.formed() && p.Cluster == l.roster.Cluster && p.Index < l.roster.Index:
		return refuse(CodeNotReady, "%s has yet to learn that %s was replaced", p.ID, l.id)
	case otherDirectory:
		return refuse(CodeReplaced, "%s runs on another data directory than %s knows it by: is its volume mounted? If that is lost, remove the node with `onced node remove %[1]s` (or DELETE /v1/cluster/nodes/%[1]s) on a running one, then start it empty, with --join %[3]s, and add it", l.id, p.ID, joinVia(l, p))
	}
	switch p.Purpose {
	case forHello:
		return judgeHello(l, p)
	case forAdmit:
		return judgeAdmit(l, p)
	default:
		return judgeFromCluster(l, p)
	}
}

// joinVia returns the address to name with --join in an error message: the dialer's, if it is known.
func joinVia(l local, p preface) string { return cmp.Or(l.addrOf(p.ID), "<address of a running node>") }

// judgeFromCluster judges connections for raft and for commands, which only the cluster's nodes
// make.
func judgeFromCluster(l local, p preface) verdict {
	switch {
	case !l.roster.formed():
		return refuse(CodeNotFormed, "%s belongs to no cluster yet", l.id)
	case p.Cluster == tag{}:
		return refuse(CodeNotFormed, "%s belongs to no cluster yet and may only say hello", p.ID)
	case p.WantID == "" || p.WantIncarnation == tag{}:
		return refuse(CodeWrongNode, "%s did not say which node and data directory it expects here", p.ID)
	}
	return judgeDialer(l, p)
}

// judgeDialer decides whether the sender of p belongs to l's cluster.
func judgeDialer(l local, p preface) verdict {
	m, known := l.roster.node(p.ID)
	newer := p.Cluster == l.roster.Cluster && p.Index > l.roster.Index // the dialer has a newer roster
	switch {
	case known && m.Incarnation == p.Incarnation:
		return verdict{}
	case newer && p.Purpose == forCommands:
		return refuse(CodeNotReady, "%s has yet to learn that %s was added", l.id, p.ID)
	case newer:
		// This node has yet to apply the entry that admitted the dialer. The dialer may even be the
		// leader that sends this entry.
		return verdict{}
	case known:
		return replaced(p.ID, l.addr)
	case p.Cluster == l.roster.Cluster:
		return refuse(CodeUnknownNode, "%s is not a node of this cluster: if it was removed, stop it; to have it back, start it empty, with --join %s, and add it", p.ID, l.addr)
	}
	return refuse(CodeUnknownNode, "this cluster does not know %s: start it with --join %s, and add it with `onced node add %[1]s <its address>`", p.ID, l.addr)
}

// judgeHello decides whether l tells the sender of p who it is.
func judgeHello(l local, p preface) verdict {
	switch {
	case l.roster.formed():
		return judgeDialer(l, p)
	case l.joining(), l.addable() && p.Cluster != tag{}, l.addrOf(p.ID) != "":
		return verdict{}
	}
	return refuse(CodeUnknownNode, "%s was started with a list of peers that does not name %s: give all nodes of a new cluster the same --peers, or start a node that is to be added with --join", l.id, p.ID)
}

// judgeAdmit decides whether l reads the admission that follows p. judgeAdmission then judges it.
func judgeAdmit(l local, p preface) verdict {
	switch {
	case p.Cluster == tag{}:
		return refuse(CodeNotFormed, "%s belongs to no cluster itself", p.ID)
	case p.WantID == "" || p.WantIncarnation == tag{}:
		return refuse(CodeWrongNode, "%s did not say which node and data directory it admits", p.ID)
	case l.addable(), l.joined:
		return verdict{}
	}
	return refuse(CodeNotJoining, "%s does not wait to be added: start it empty, with --join %s", l.id, joinVia(l, p))
}

// judgeAdmission decides whether l joins the cluster whose nodes are a. judge has already
// accepted p. If l has joined that cluster before, it accepts again, because the first answer may
// have been lost.
func judgeAdmission(l local, p preface, a roster) verdict {
	if l.roster.formed() {
		if l.joined && a.Cluster == l.roster.Cluster {
			return verdict{}
		}
		return refuse(CodeNotJoining, "%s belongs to cluster %s", l.id, l.roster.Cluster)
	}
	if a.Cluster != p.Cluster {
		return refuse(CodeOtherCluster, "%s belongs to cluster %s and admits to cluster %s", p.ID, p.Cluster, a.Cluster)
	}
	if by, ok := a.node(p.ID); !ok || by.Incarnation != p.Incarnation {
		return refuse(CodeUnknownNode, "%s is not a node of the cluster that it admits to", p.ID)
	}
	if me, ok := a.node(l.id); !ok || me.Incarnation != l.incarnation {
		return refuse(CodeReplaced, "the admission is for another data directory of %s", l.id)
	}
	if !l.joinsVia(a) {
		return refuse(CodeNotJoining, "%s waits to join the cluster of %s, which is not the address of a node here: start it with --join and a node's address, written as the cluster writes it (such as %s)", l.id, cmp.Or(l.joinAddr, names(l.list)), a.Nodes[0].Addr)
	}
	return verdict{}
}
