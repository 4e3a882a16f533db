// Package peer gives a node its identity, forms new clusters, and connects the nodes.
//
// A node is known by its id and its incarnation: 16 random bytes that were made with its data
// directory. The nodes of a new cluster learn each other's before raft starts (formRound). From
// then on, every connection begins with the id and incarnation of both ends.
//
// Suppose n2 loses its disk, and starts again with an empty one. Its new directory has another
// incarnation, so n1 and n3 refuse its connections. Otherwise it could vote twice in one term, or
// confirm entries that it has lost.
package peer

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/limits"
)

// Peer is one node of the list of peers (--peers), from which a new cluster is formed.
type Peer struct {
	ID   string `json:"id"`
	Addr string `json:"raft_addr"` // host:port of its peer listener
}

// tag is the incarnation of a data directory, or the id of a cluster. The zero tag means none.
type tag [16]byte

func (t tag) String() string { return hex.EncodeToString(t[:]) }

func (t tag) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

func (t *tag) UnmarshalText(text []byte) error {
	b, err := hex.DecodeString(string(text))
	if err != nil || len(b) != len(t) {
		return fmt.Errorf("%q is not %d bytes in hex", text, len(t))
	}
	*t = tag(b)
	return nil
}

// bytes returns t as package fsm encodes it: nil for none.
func (t tag) bytes() []byte {
	if t == (tag{}) {
		return nil
	}
	return slices.Clone(t[:])
}

func asTag(b []byte) (tag, error) {
	if len(b) != len(tag{}) {
		return tag{}, fmt.Errorf("%x is not %d bytes", b, len(tag{}))
	}
	return tag(b), nil
}

// node is a node of a cluster, as its roster lists it.
type node struct {
	ID          string `json:"id"`
	Addr        string `json:"raft_addr"`
	Incarnation tag    `json:"incarnation"`
}

// roster is a node's copy of the node table, which is part of the replicated state (package
// fsm). It has the cluster's id, and the nodes as of a log index, ordered by node id. Index 0
// stands for the nodes that formed the cluster. A node without a cluster has the zero roster. A
// roster is never modified: a change makes a new one.
type roster struct {
	Cluster tag    `json:"cluster_id,omitzero"`
	Index   uint64 `json:"roster_index,omitempty"`
	Nodes   []node `json:"roster,omitempty"`
}

const maxNodes = 64

func (r roster) formed() bool { return r.Cluster != tag{} }

func (r roster) node(id string) (node, bool) {
	for _, n := range r.Nodes {
		if n.ID == id {
			return n, true
		}
	}
	return node{}, false
}

func (r roster) at(addr string) (node, bool) {
	for _, n := range r.Nodes {
		if n.Addr == addr {
			return n, true
		}
	}
	return node{}, false
}

func (r roster) list() []Peer {
	list := make([]Peer, len(r.Nodes))
	for i, n := range r.Nodes {
		list[i] = Peer{ID: n.ID, Addr: n.Addr}
	}
	return list
}

// form returns the roster of a new cluster. The cluster's id is a hash of the nodes and of seed, so
// all nodes compute the same id without an election. seed is the digest of the backup that they
// begin with, or "".
func form(seed string, nodes []node) roster {
	nodes = sorted(nodes)
	h := sha256.New()
	h.Write([]byte(seed))
	for _, n := range nodes {
		for _, s := range []string{n.ID, n.Addr} {
			h.Write(binary.BigEndian.AppendUint16(nil, uint16(len(s))))
			h.Write([]byte(s))
		}
		h.Write(n.Incarnation[:])
	}
	return roster{Cluster: tag(h.Sum(nil)[:16]), Nodes: nodes}
}

func sorted(nodes []node) []node {
	return slices.SortedFunc(slices.Values(nodes), func(a, b node) int { return cmp.Compare(a.ID, b.ID) })
}

// check returns an error if r has no cluster, or if its nodes are not valid.
func (r roster) check() error {
	if !r.formed() {
		return errors.New("it names no cluster")
	}
	if len(r.Nodes) == 0 || len(r.Nodes) > maxNodes {
		return fmt.Errorf("it has %d nodes, not 1 to %d", len(r.Nodes), maxNodes)
	}
	for i, n := range r.Nodes {
		if i > 0 && r.Nodes[i-1].ID >= n.ID {
			return fmt.Errorf("node %q is listed twice or out of order", n.ID)
		}
		if n.Incarnation == (tag{}) {
			return fmt.Errorf("node %q has no incarnation", n.ID)
		}
	}
	return checkList(r.list())
}

func checkList(list []Peer) error {
	if len(list) > maxNodes {
		return fmt.Errorf("%d peers are listed, more than %d", len(list), maxNodes)
	}
	for i, p := range list {
		if !limits.IsName(p.ID) {
			return fmt.Errorf("node id %q: %s", p.ID, IDRule)
		}
		if !validAddr(p.Addr) {
			return fmt.Errorf("address %q of %s is not host:port, in up to 255 bytes", p.Addr, p.ID)
		}
		for _, q := range list[:i] {
			if p.ID == q.ID || p.Addr == q.Addr {
				return fmt.Errorf("%s=%s and %s=%s are one node listed twice", q.ID, q.Addr, p.ID, p.Addr)
			}
		}
	}
	return nil
}

// IDRule tells an operator which node ids are valid (limits.IsName).
const IDRule = "use 1 to 64 of A-Z a-z 0-9 . _ -"

func validAddr(addr string) bool {
	if !limits.IsKey(addr) { // the state machine stores no longer address
		return false
	}
	host, port, err := net.SplitHostPort(addr)
	return err == nil && host != "" && port != ""
}

// difference names the peers that only one of two lists has, such as "only here:
// n3=10.0.0.3:7001". It returns "" if both have the same, in any order.
func difference(ours, theirs []Peer) string {
	var parts []string
	add := func(label string, list, other []Peer) {
		if only := slices.DeleteFunc(slices.Clone(list), func(p Peer) bool { return slices.Contains(other, p) }); len(only) > 0 {
			parts = append(parts, label+names(only))
		}
	}
	add("only here: ", ours, theirs)
	add("only there: ", theirs, ours)
	return strings.Join(parts, "; ")
}

// names formats list like --peers: "n1=10.0.0.1:7001,n2=10.0.0.2:7001".
func names(list []Peer) string {
	var s []string
	for _, p := range list {
		s = append(s, p.ID+"="+p.Addr)
	}
	slices.Sort(s)
	return strings.Join(s, ",")
}

// rosterOf makes a roster of the node table in the replicated state, as of a log index.
func rosterOf(cluster []byte, index uint64, nodes []*fsm.Node) (roster, error) {
	id, err := asTag(cluster)
	if err != nil {
		return roster{}, fmt.Errorf("cluster id: %w", err)
	}
	r := roster{Cluster: id, Index: index}
	for _, n := range nodes {
		incarnation, err := asTag(n.GetIncarnation())
		if err != nil {
			return roster{}, fmt.Errorf("incarnation of node %q: %w", n.GetId(), err)
		}
		r.Nodes = append(r.Nodes, node{ID: n.GetId(), Addr: n.GetRaftAddr(), Incarnation: incarnation})
	}
	r.Nodes = sorted(r.Nodes)
	if err := r.check(); err != nil {
		return roster{}, fmt.Errorf("node table: %w", err)
	}
	return r, nil
}
