package peer

import (
	"context"
	"errors"
	"testing"

	"github.com/onced/onced/fsm"
)

// joiner starts another machine, which waits to join the cluster of by.
func (s *site) joiner(id string, by *machine) *machine {
	n := s.machine(id)
	n.join = by.addr
	return n.start()
}

// tableWith returns the node table of s with more nodes.
func (s *site) tableWith(more ...*machine) []*fsm.Node {
	_, nodes := s.nodes["n1"].t.Roster()
	for _, n := range more {
		nodes = append(nodes, n.node())
	}
	return nodes
}

func formedSite(t *testing.T) *site {
	s := newSite(t, "n1", "n2", "n3")
	s.start("n1", "n2", "n3")
	s.wantFormed("n1", "n2", "n3")
	return s
}

func TestWaitingNodeIsAskedAndAdmitted(t *testing.T) {
	s := formedSite(t)
	n1, n4 := s.nodes["n1"], s.joiner("n4", s.nodes["n2"])
	n4.says("waiting to be added to the cluster of " + n4.join + ": on a running node, `onced node add n4 " + n4.addr + "`")

	h, err := n1.t.Hello(n1.ctx(), n4.addr)
	if err != nil || h.NodeID != "n4" || string(h.Incarnation) != string(n4.dir.Incarnation()) || !h.Joining || h.ClusterID != nil {
		t.Fatalf("n4 says of itself %+v, %v", h, err)
	}
	cluster, _ := n1.t.Roster()
	nodes := s.tableWith(n4)
	n1.t.SetNodes(cluster, nodes, 7)
	for range 2 { // the first response may have been lost
		if err := n1.t.Admit(n1.ctx(), n4.addr, cluster, nodes); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-n4.formed; err != nil {
		t.Fatal(err)
	}
	n4.formed <- nil
	if !n4.t.Joined() || n1.t.Joined() {
		t.Error("who joined is not told from who formed")
	}
	if err := n1.t.CheckPeers(n1.ctx()); err != nil {
		t.Error(err)
	}

	n4.restart()
	if got, table := n4.t.Roster(); string(got) != string(cluster) || len(table) != 4 || !n4.t.Joined() {
		t.Errorf("after a restart n4 belongs to %x with %v", got, table)
	}
}

// So all nodes of a cluster can have the same settings, including those
// that are added later.
func TestAnEmptyNodeThatAwaitsBootstrapCanBeAdded(t *testing.T) {
	s := formedSite(t)
	n1, n4 := s.nodes["n1"], s.machine("n4")
	n4.list, n4.awaitsBootstrap = s.peers, true
	n4.start()
	n4.says("cannot form", "onced node add n4 "+n4.addr)
	if h, err := n1.t.Hello(n1.ctx(), n4.addr); err != nil || !h.Joining {
		t.Fatalf("n4 says of itself %+v, %v", h, err)
	}
	cluster, _ := n1.t.Roster()
	nodes := s.tableWith(n4)
	n1.t.SetNodes(cluster, nodes, 7)
	if err := n1.t.Admit(n1.ctx(), n4.addr, cluster, nodes); err != nil {
		t.Fatal(err)
	}
	if err := <-n4.formed; err != nil {
		t.Fatal(err)
	}
	n4.formed <- nil
	if !n4.t.Joined() {
		t.Error("n4 takes itself for one that formed the cluster")
	}

	other := newSite(t, "m1", "m2")
	n5 := other.nodes["m1"]
	n5.awaitsBootstrap = true
	n5.start()
	wantError(t, n1.t.Admit(n1.ctx(), n5.addr, cluster, s.tableWith(n5)), "not the address of a node here")
}

func TestAdmissionIsRefusedWithItsReason(t *testing.T) {
	s := formedSite(t)
	n1 := s.nodes["n1"]
	cluster, three := n1.t.Roster()
	n4 := s.joiner("n4", s.nodes["n2"])
	n4.join = s.machine("elsewhere").addr
	n4.restart()
	other := n4.node()
	other.Incarnation = tag{9}.bytes()

	for _, tt := range []struct {
		name  string
		addr  string
		nodes []*fsm.Node
		want  Code
		word  string
	}{
		{"node from the start", s.nodes["n2"].addr, three, CodeNotJoining, "with --join"},
		{"other incarnation", n4.addr, append(three, other), CodeReplaced, "another data directory"},
		{"cluster without the address to join", n4.addr, s.tableWith(n4), CodeNotJoining, n4.join + ", which is not the address of a node"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			err := n1.t.Admit(n1.ctx(), tt.addr, cluster, tt.nodes)
			wantError(t, err, tt.word)
			var r *Refusal
			if !errors.As(err, &r) || r.Code != tt.want {
				t.Errorf("error %v is no refusal with code %d", err, tt.want)
			}
		})
	}
	wantError(t, n1.t.Admit(n1.ctx(), n4.addr, cluster, three), "no node has that address")
	wantError(t, n1.t.Admit(n1.ctx(), n4.addr, nil, three), "cluster id")
	s.wantUnformed("n4")
}

func TestNodeOfAListIsNotAdmittedElsewhere(t *testing.T) {
	s := formedSite(t)
	n1, n4 := s.nodes["n1"], s.machine("n4")
	n4.list = []Peer{{"n4", n4.addr}, {"n5", s.machine("n5").addr}}
	n4.start()
	_, err := n1.t.Hello(n1.ctx(), n4.addr)
	wantError(t, err, "started with a list of peers that does not name n1", "--join")
}

func TestWaitForAdmissionEndsWithItsContext(t *testing.T) {
	s := formedSite(t)
	n4 := s.joiner("n4", s.nodes["n1"])
	n4.cancel()
	if err := <-n4.formed; !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
	n4.formed <- nil
}
