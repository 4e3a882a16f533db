package ctl

import (
	"errors"
	"strings"
	"testing"

	"github.com/onced/onced/cluster/status"
)

func TestStatusWarnsOnceOfEachProblemOfARoute(t *testing.T) {
	refuses := []status.RouteProblem{{Route: "/pay", Kind: "refuses", Text: "no\x1b key"}}
	got := statusWarnings(status.Cluster{Gateways: []status.Gateway{
		{Name: "a", Service: "shop", Problems: refuses}, {Name: "b", Service: "shop"}, {Name: "c", Service: "shop", Problems: refuses}, {Name: "d", Service: "mail", Problems: refuses},
	}})
	if len(got) != 2 || !strings.HasPrefix(got[0], "route /pay of shop (at a, c): no") || strings.Contains(got[0], "\x1b") {
		t.Errorf("the warnings are %q", got)
	}
}

func TestStatusNeverAdvisesAStepThatEndsTheQuorum(t *testing.T) {
	intact := status.Node{Voter: true, Healthy: true}
	down := status.Node{Voter: true}
	marked := status.Node{Voter: true, StoreDamaged: true}
	full := status.Node{Voter: true, Healthy: true, StoreBytes: 1, StoreLimit: 1}
	for want, nodes := range map[string][]status.Node{
		"n2 is damaged: replace the node":                                      {intact, marked, intact},
		"n2 is damaged: keep it running for its vote, and first bring back n3": {intact, marked, down},
		"run `onced node remove` before you stop it":                           {intact, marked},
		"n2, n3 is damaged: replace one node at a time":                        {intact, marked, marked},
		"no node has an intact copy":                                           {marked, marked, marked},
		"one node at a time, but first bring back n3":                          {full, full, down},
	} {
		for i := range nodes {
			nodes[i].ID = "n" + string(rune('1'+i))
		}
		s := status.Cluster{Leader: "n1", Nodes: nodes}
		if err := errors.Join(clusterFault(s), storeFault(s)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("it says %v, want %s", err, want)
		}
	}
}

func TestStatusWarnsOfClocksThatWereSetBack(t *testing.T) {
	if got := statusWarnings(status.Cluster{TimeAhead: 55 * 24 * 3600 * 1000}); len(got) != 1 || !strings.HasPrefix(got[0], "cluster time is 55d ahead") {
		t.Errorf("the warnings are %q", got)
	}
	if got := statusWarnings(status.Cluster{TimeAhead: 1500}); len(got) > 0 {
		t.Errorf("a small correction gives %q", got)
	}
}

func TestStatusShowsTheSettingsThatTheNodeReports(t *testing.T) {
	for _, tc := range []struct {
		settings    *status.KeySettings
		otherDigest string
		want        string
	}{
		{nil, "bb", ""}, // a node of 0.10.0, which may have unique fields
		{&status.KeySettings{TTL: 86_400_000}, "aa", "Settings: TTL 24h, no unique fields.\n"},
		{&status.KeySettings{TTL: 600_000}, "", "Settings: TTL 10m, no unique fields.\n"},
		{&status.KeySettings{TTL: 90_500, Unique: []string{"email", "a\nn2 \x1b"}}, "aa", `Settings: TTL 1m30.5s, unique fields "email", "a\nn2 \x1b".` + "\n"},
		{&status.KeySettings{TTL: 5400_000}, "bb", "Settings of n1 (the nodes differ): TTL 1h30m, no unique fields.\n"},
	} {
		var out strings.Builder
		err := printStatus(&out, status.Cluster{Node: "n1", Settings: tc.settings, Nodes: []status.Node{{ID: "n1", SettingsDigest: "aa"}, {ID: "n2", SettingsDigest: tc.otherDigest}}})
		if belowTable := strings.SplitAfterN(out.String(), "\n", 4)[3]; err != nil || belowTable != tc.want {
			t.Errorf("below the table is %q, want %q (%v)", belowTable, tc.want, err)
		}
	}
}

func TestStatusCountsWhatAReadyNodeHasStored(t *testing.T) {
	for _, tc := range []struct {
		records status.Records
		ready   bool
		want    string
	}{
		{status.Records{Claimed: 1, Completed: 4, Unknown: 2, Resources: 3}, true, "Stored: 3 resources, 7 keys.\n"},
		{status.Records{Completed: 1, Resources: 1}, true, "Stored: 1 resource, 1 key.\n"},
		{status.Records{}, true, "Stored: 0 resources, 0 keys.\n"},
		{status.Records{}, false, ""},
	} {
		var out strings.Builder
		err := printStatus(&out, status.Cluster{Node: "n2", Records: tc.records, Nodes: []status.Node{{ID: "n1", Healthy: true}, {ID: "n2", Healthy: tc.ready}}})
		if belowTable := strings.SplitAfterN(out.String(), "\n", 4)[3]; err != nil || belowTable != tc.want {
			t.Errorf("below the table is %q, want %q (%v)", belowTable, tc.want, err)
		}
	}
}

func TestANodeWithoutALeaderOrAQuorumSpeaksOnlyOfItself(t *testing.T) {
	for _, tc := range []struct{ leader, claimed, silent, want string }{
		{"", "n2", "", "n1 has no leader, but n2 claims to lead: if this lasts, check that the other nodes can connect to the Raft port of n1, n1:7001"},
		{"", "", "", "n1 has no leader, although it reaches a quorum"}, // also a node of 0.11.0 whose port is blocked
		{"", "", "n2 n4", "n1 has no leader, although it reaches a quorum"},
		{"", "", "n2 n3", "n1 has no leader, and reaches no quorum: check that a quorum of nodes is running, and that n1 can connect to the Raft port of n2, n3"},
		{"n2", "", "n2 n3", "n1 reaches no quorum: "},
		{"n2", "", "n3 n4", "missing or not ready: n3, n4: "},
	} {
		s := status.Cluster{Node: "n1", Leader: tc.leader, ClaimedLeader: tc.claimed}
		for _, id := range []string{"n1", "n2", "n3", "n4"} {
			s.Nodes = append(s.Nodes, status.Node{ID: id, RaftAddr: id + ":7001", Voter: id != "n4", Healthy: !strings.Contains(tc.silent, id)})
		}
		if err := clusterFault(s); err == nil || !strings.HasPrefix(err.Error(), tc.want) {
			t.Errorf("%+v: it says %v", tc, err)
		}
		var table strings.Builder
		if err := printStatus(&table, s); err != nil || strings.Contains(table.String(), "n2    claims-lead  -") != (tc.claimed != "") {
			t.Errorf("%+v: %v, and the table is\n%s", tc, err, &table)
		}
	}
}
