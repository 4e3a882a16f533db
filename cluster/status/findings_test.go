package status

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

// healthy returns s with one healthy node, which leads.
func healthy(s Cluster) Cluster {
	s.Leader, s.Nodes = "n1", []Node{{ID: "n1", Voter: true, Healthy: true}}
	return s
}

func TestBlockedKeysAreCountedByTheNodeThatIsFurthest(t *testing.T) {
	node := func(applied uint64, blocked int64) Node {
		return Node{Healthy: true, AppliedIndex: applied, Blocked: &blocked}
	}
	if got := Findings(Cluster{Leader: "n1", Nodes: []Node{node(7, 2), node(9, 1), node(8, 2)}}); len(got) != 1 || got[0].Title != "1 key is blocked" {
		t.Errorf("the findings are %q", got)
	}
}

func TestStatusWarnsOnceOfEachProblemOfARoute(t *testing.T) {
	refuses := []RouteProblem{{Route: "/pay", Kind: "refuses", Text: "no key"}}
	got := Findings(healthy(Cluster{Gateways: []Gateway{
		{Name: "a", Service: "shop", Problems: refuses}, {Name: "b", Service: "shop"}, {Name: "c", Service: "shop", Problems: refuses}, {Name: "d", Service: "mail", Problems: refuses},
	}}))
	if len(got) != 2 || got[0].String() != "Route /pay of shop has a problem. Reported by a, c: no key." {
		t.Errorf("the warnings are %q", got)
	}
}

func TestStatusNeverAdvisesAStepThatEndsTheQuorum(t *testing.T) {
	intact := Node{Voter: true, Healthy: true}
	down := Node{Voter: true}
	marked := Node{Voter: true, StoreDamaged: true}
	full := Node{Voter: true, Healthy: true, StoreBytes: 1, StoreLimit: 1}
	for want, nodes := range map[string][]Node{
		"n2 is damaged. Replace the node":                                      {intact, marked, intact},
		"n2 is damaged. Keep it running for its vote, and first bring back n3": {intact, marked, down},
		"run `onced node remove` before you stop it":                           {intact, marked},
		"n2, n3 is damaged. Replace one node at a time":                        {intact, marked, marked},
		"No node has an intact copy":                                           {marked, marked, marked},
		"one node at a time, but first bring back n3":                          {full, full, down},
	} {
		for i := range nodes {
			nodes[i].ID = "n" + string(rune('1'+i))
		}
		s := Cluster{Leader: "n1", Nodes: nodes}
		if got := fmt.Sprint(Findings(s)); !strings.Contains(got, want) {
			t.Errorf("it says %v, want %s", got, want)
		}
	}
}

func TestStatusWarnsOfClocksThatWereSetBack(t *testing.T) {
	if got := Findings(healthy(Cluster{TimeAhead: 55 * 24 * 3600 * 1000})); len(got) != 1 || !strings.HasPrefix(got[0].Advice, "Cluster time is 55d ahead") {
		t.Errorf("the warnings are %q", got)
	}
	if got := Findings(healthy(Cluster{TimeAhead: 1500})); len(got) > 0 {
		t.Errorf("a small correction gives %q", got)
	}
}

func TestANodeWithoutALeaderOrAQuorumSpeaksOnlyOfItself(t *testing.T) {
	for _, tc := range []struct{ leader, claimed, silent, want string }{
		{"", "n2", "", "n1 has no leader, but n2 claims to lead. If this lasts, check that the other nodes can connect to the Raft port of n1, n1:7001"},
		{"", "", "", "n1 has no leader, although it reaches a quorum"}, // also a node of 0.11.0 whose port is blocked
		{"", "", "n2 n4", "n1 has no leader, although it reaches a quorum"},
		{"", "", "n2 n3", "n1 has no leader, and reaches no quorum. Check that a quorum of nodes is running, and that n1 can connect to the Raft port of n2, n3"},
		{"n2", "", "n2 n3", "n1 reaches no quorum. "},
		{"n2", "", "n3 n4", "n3, n4 are down. The cluster loses quorum if another node fails."},
	} {
		s := Cluster{Node: "n1", Leader: tc.leader, ClaimedLeader: tc.claimed}
		for _, id := range []string{"n1", "n2", "n3", "n4"} {
			s.Nodes = append(s.Nodes, Node{ID: id, RaftAddr: id + ":7001", Voter: id != "n4", Healthy: !strings.Contains(tc.silent, id)})
		}
		if got := Findings(s); len(got) != 1 || got[0].Severity != Unavailable || !strings.HasPrefix(got[0].String(), tc.want) {
			t.Errorf("%+v: the findings are %q", tc, got)
		}
	}
}

func TestAnAdvisedCommandNamesItsFieldInAShell(t *testing.T) {
	const field = "_id.$oid's"
	for _, f := range []UniqueField{{Field: field, Duplicates: 1}, {Field: field, Unused: true}} {
		command := strings.Split(Findings(healthy(Cluster{Unique: []UniqueField{f}}))[0].Advice, "`")[1]
		if got, err := exec.Command("sh", "-c", `onced() { printf %s "$3"; }; `+command).Output(); string(got) != field {
			t.Errorf("%s names the field %q: %v", command, got, err)
		}
	}
}
