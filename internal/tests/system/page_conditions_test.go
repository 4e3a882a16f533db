package system

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/internal/tests/eventually"
)

// condition is a state of a cluster, and what operators see of it.
type condition struct {
	alert        string // the critical alert for it, if there is one
	fails, warns string // a part of what onced status and the page say
	cause        func(s *report)
}

// report is a response of GET /v1/cluster. Before a condition changes it, n1 leads three healthy nodes, and the
// gateways a and b serve the shop.
type report struct{ status.Cluster }

func (s *report) down(nodes ...int) {
	for _, i := range nodes {
		s.Nodes[i] = status.Node{ID: s.Nodes[i].ID, RaftAddr: s.Nodes[i].RaftAddr, Voter: true}
	}
}

func (s *report) damage(nodes ...int) {
	for _, i := range nodes {
		s.Nodes[i].StoreDamaged = true
	}
}

func (s *report) disk(free, store int64) { s.Nodes[1].DiskFree, s.Nodes[1].StoreBytes = &free, store }

func (s *report) store(percent int64) { s.Nodes[1].StoreBytes, s.Nodes[1].StoreLimit = percent, 100 }

func (s *report) token(t status.EndingToken, hoursLeft status.Stamp) {
	t.Name, t.UsedAt, t.EndsAt = "shop", s.ClusterTime, s.ClusterTime+hoursLeft*3600_000
	s.EndingTokens = []status.EndingToken{t}
}

const allIsWell = "No action is needed"

var conditions = []condition{
	{cause: func(*report) {}},

	{alert: "OncedNoLeader", fails: "has not formed", cause: func(s *report) { s.Leader, s.Nodes = "", nil }},
	{fails: "although it reaches a quorum", cause: func(s *report) { s.Leader = "" }},
	{fails: "n2 claims to lead", cause: func(s *report) { s.Leader, s.ClaimedLeader = "", "n2" }},
	{fails: "no leader, and reaches no quorum", cause: func(s *report) { s.Leader = ""; s.down(1, 2) }},
	{fails: "n1 has no leader. Check", cause: func(s *report) { s.Leader, s.Nodes = "", s.Nodes[1:] }},
	{fails: "n1 reaches no quorum", cause: func(s *report) { s.down(1, 2) }},
	{fails: "n3 is down", cause: func(s *report) { s.down(2) }},
	{fails: "n3 is not ready", cause: func(s *report) { s.Nodes[2].Healthy, s.Nodes[2].Reason = false, "it is stopping" }},

	{fails: "The release of n2 is too old", cause: func(s *report) { s.Nodes[1].Version = "0.17.0" }},
	{fails: "The release of n2 is too old", cause: func(s *report) { s.Nodes[1].Version = "0.6.0" }},
	{cause: func(s *report) { s.Nodes[1].Version = "0.18.0" }},

	{alert: "OncedStoreDamaged", fails: "damaged. Replace the node", cause: func(s *report) { s.damage(1) }},
	{fails: "damaged. Replace the node", cause: func(s *report) { s.damage(1); s.Nodes[1].Healthy, s.Nodes[1].Reason = false, "damage" }},
	{fails: "first bring back n3", cause: func(s *report) { s.damage(1); s.down(2) }},
	{fails: "first find out why", cause: func(s *report) { s.damage(1); s.Leader = "" }},
	{fails: "The quorum needs both", cause: func(s *report) { s.damage(1); s.Nodes = s.Nodes[:2] }},
	{fails: "Replace one node at a time", cause: func(s *report) { s.damage(1, 2) }},
	{fails: "No node has an intact copy", cause: func(s *report) { s.damage(0, 1, 2) }},

	{alert: "OncedStoreFull", fails: "has reached --max-store", cause: func(s *report) { s.store(100) }},
	{fails: "7 resources", cause: func(s *report) { s.store(100); s.Records.Resources = 7; s.down(2) }},
	{warns: "at 80% of --max-store", cause: func(s *report) { s.store(80) }},
	{cause: func(s *report) { s.store(79) }},

	{alert: "OncedDiskFull", warns: "A disk is almost full", cause: func(s *report) { s.disk(3.9e9, 20e9) }},
	{warns: "A disk is almost full", cause: func(s *report) { s.disk(0.4e9, 1e9) }},
	{warns: "A disk is almost full", cause: func(s *report) { s.disk(0.1e9, 0) }},
	{cause: func(s *report) { s.disk(4.1e9, 20e9) }},
	{cause: func(s *report) { s.disk(1.6e9, 0.4e9) }}, // small volumes with room
	{cause: func(s *report) { s.disk(0.5e9, 0) }},

	{alert: "OncedNodeRefuses", warns: "Some new keys get 503 at n2", cause: func(s *report) { s.Nodes[1].Overloaded = true }},
	{alert: "OncedNodesDiffer", warns: "different settings for keys", cause: func(s *report) { s.Nodes[1].SettingsDigest = "other" }},
	{warns: "Remove --tls-migration from n2", cause: func(s *report) { s.Nodes[1].TLS = "migration" }},
	{warns: "were set back", cause: func(s *report) { s.TimeAhead = status.LargeClockStep.Milliseconds() + 1 }},
	{cause: func(s *report) { s.TimeAhead = status.LargeClockStep.Milliseconds() }},

	{warns: "No backup for 4h", cause: func(s *report) { s.Nodes[1].LastBackup = s.ClusterTime - 4*3600_000 }},
	{cause: func(s *report) { s.Nodes[1].LastBackup = s.ClusterTime - 2*3600_000 }},
	{warns: "3 keys are blocked", cause: func(s *report) { s.Nodes[2].Blocked = new(int64(3)) }},
	{warns: "expires in 5h", cause: func(s *report) { s.token(status.EndingToken{}, 5) }},
	{warns: "has expired", cause: func(s *report) { s.token(status.EndingToken{}, -1) }},
	{warns: "The old secret", cause: func(s *report) { s.token(status.EndingToken{Secret: status.OldSecret}, 5) }},
	{warns: "has 2 duplicates", cause: func(s *report) {
		s.Unique = []status.UniqueField{{Field: "email", State: status.UniqueComplete, Duplicates: 2}}
	}},
	{fails: "has reached --max-store", warns: "The build continues once there is space", cause: func(s *report) {
		s.store(100)
		s.Leader, s.Unique = "n2", []status.UniqueField{{Field: "email", State: status.UniqueBuilding}}
	}},
	{warns: "stuck at the resource r1", cause: func(s *report) {
		s.Unique = []status.UniqueField{{Field: "email", State: status.UniqueBuilding, StuckAt: &status.ResourceName{Namespace: "shop", ID: "r1"}}}
	}},

	{alert: "OncedGatewaysDiffer", fails: "different configurations", cause: func(s *report) { s.Gateways[1].Settings = "other" }},
	{alert: "OncedServiceNamesDiffer", fails: "differ in --service", cause: func(s *report) { s.Gateways[1].Service = "other" }},
	{fails: "does not trust the CA", cause: func(s *report) { s.Gateways[1].Missing = "new" }},
	{warns: "these have none: b", cause: func(s *report) { s.Gateways[1].Service, s.Gateways[1].Upstream = "", "other" }},
	{alert: "OncedRouteProblem", warns: "Reported by b: <b>no</b> `key`", cause: func(s *report) {
		s.Gateways[1].Problems = []status.RouteProblem{{Route: "/pay", Kind: "refuses", Text: "<b>no</b> `key`"}}
	}},
}

// alertsBeyondANode are the critical alerts that no node can know of, with what it lacks.
var alertsBeyondANode = map[string]string{
	"OncedNodesAbsent":     "Prometheus's targets",
	"OncedNoGateway":       "Prometheus's targets",
	"OncedSeveralClusters": "nodes of another cluster",
	"OncedGatewayCutOff":   "a gateway that cannot report",
	"OncedGatewayRefuses":  "a gateway's metrics",
	"OncedServiceFails":    "a gateway's metrics",
	"OncedRestarts":        "a history of metrics",
	"OncedClientsRejected": "a history of metrics",
	"OncedCallsFail":       "a history of metrics",
}

// TestThePageShowsWhateverStatusReports gives the page and onced status the same reports. Most conditions take long
// to cause, so a proxy replaces the report of a real node.
func TestThePageShowsWhateverStatusReports(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel()
	c := startProcesses(t, 1)
	fresh := c.must("status", "--json")
	healthy := func() *report {
		s := new(report)
		if err := json.Unmarshal([]byte(fresh), s); err != nil {
			t.Fatal(err)
		}
		s.Nodes = slices.Repeat(s.Nodes, 3)
		for i := range s.Nodes {
			s.Nodes[i].ID, s.Nodes[i].DiskFree = fmt.Sprint("n", i+1), new(int64(100e9))
		}
		for _, name := range []string{"a", "b"} {
			s.Gateways = append(s.Gateways, status.Gateway{Name: name, Service: "shop", Settings: "same", Upstream: "same"})
		}
		return s
	}
	var current atomic.Pointer[report]
	current.Store(healthy())
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: c.nodes[0].HTTP})
	origin := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/cluster":
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(current.Load())
		case "/v1/cluster/leader": // it would contradict the report
			http.NotFound(w, r)
		default:
			node.ServeHTTP(w, r)
		}
	}))
	b := browse(t, origin+"/ui/")
	b.await(`last !== undefined`)

	// look returns what the command complains of, whether it fails, and the top of the page.
	look := func(s *report) (said string, failed bool, page string) {
		status.MarkDifferences(s.Gateways)
		s.Findings = append([]status.Finding{}, status.Findings(s.Cluster)...)
		s.Term = current.Load().Term + 1 // tells this report from the last
		current.Store(s)
		b.eval(`void refresh()`)
		_, stderr, err := operate(t, nil, "status", "--addr", origin)
		eventually.True(t, "the page to show the report", func() bool {
			page = b.eval(fmt.Sprintf(`last.cluster.term === %d && !silent && at("news").innerText`, s.Term))
			return page != "false"
		})
		if err := json.Unmarshal([]byte(page), &page); err != nil {
			t.Fatal(err)
		}
		return stderr, err != nil, page
	}

	for _, want := range conditions {
		s := healthy()
		want.cause(s)
		said, failed, page := look(s)
		if text := cmp.Or(want.warns, want.fails); !strings.Contains(said, text) || (said == "") != (text == "") || failed != (want.fails != "") {
			t.Errorf("onced status should fail with %q, or warn of %q. It fails: %t, and says\n%s", want.fails, want.warns, failed, said)
		}
		if strings.Contains(page, allIsWell) != (said == "") {
			t.Errorf("the page says %s, and onced status says\n%s", page, said)
		}
		for _, f := range s.Findings {
			if !strings.Contains(said, f.String()) || !strings.Contains(page, f.Title) || !strings.Contains(page, f.Advice) {
				t.Errorf("both should say %q. The page says %s, and onced status says\n%s", f, page, said)
			}
		}
		if want.alert != "" {
			b.shoot(want.alert)
		}
	}
}

func TestEachCriticalAlertIsOnThePageOrBeyondANode(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../../deploy/prometheus/onced.rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct {
		Groups []struct {
			Rules []struct {
				Alert  string
				Labels struct{ Severity string }
			}
		}
	}
	if err := yaml.Unmarshal(text, &file); err != nil || len(file.Groups) == 0 {
		t.Fatalf("no rules: %v", err)
	}
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			shown := slices.ContainsFunc(conditions, func(c condition) bool { return c.alert == rule.Alert })
			if rule.Labels.Severity == "critical" && !shown && alertsBeyondANode[rule.Alert] == "" {
				t.Errorf("add %s to conditions and to cluster/status/findings.go, or to alertsBeyondANode", rule.Alert)
			}
		}
	}
}
