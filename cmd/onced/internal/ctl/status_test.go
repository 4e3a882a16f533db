package ctl

import (
	"strings"
	"testing"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
)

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

func TestStatusShowsWhoClaimsToLead(t *testing.T) {
	for _, claimed := range []string{"", "n2"} {
		var table strings.Builder
		err := printStatus(&table, status.Cluster{Node: "n1", ClaimedLeader: claimed, Nodes: []status.Node{{ID: "n1", Healthy: true}, {ID: "n2", Healthy: true}}})
		if err != nil || strings.Contains(table.String(), "n2    claims-lead  -") != (claimed != "") {
			t.Errorf("%q: %v, and the table is\n%s", claimed, err, &table)
		}
	}
}

func TestAFindingCannotControlTheTerminal(t *testing.T) {
	findings := []status.Finding{{Title: "Route /a\n/b has a problem", Advice: "no\x1b key"}}
	var stderr strings.Builder
	warnOf(&console.Session{Stderr: &stderr}, findings)
	if said := failure(findings).Error() + strings.TrimSuffix(stderr.String(), "\n"); strings.ContainsAny(said, "\x1b\n") || strings.Count(said, "has a problem") != 2 {
		t.Errorf("it says %q", said)
	}
}
