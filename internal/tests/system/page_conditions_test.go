package system

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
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
	fails, warns string // what onced status says
	page         string // a part of the headline, or of the texts below it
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
	{page: allIsWell, cause: func(*report) {}},

	{alert: "OncedNoLeader", fails: "has not formed", page: "has not formed", cause: func(s *report) { s.Leader, s.Nodes = "", nil }},
	{fails: "although it reaches a quorum", page: "n1 has no leader", cause: func(s *report) { s.Leader = "" }},
	{fails: "n2 claims to lead", page: "n2 claims to lead", cause: func(s *report) { s.Leader, s.ClaimedLeader = "", "n2" }},
	{fails: "no leader, and reaches no quorum", page: "n1 cannot reach n2, n3", cause: func(s *report) { s.Leader = ""; s.down(1, 2) }},
	{fails: "n1 has no leader: check", page: "n1 has no leader", cause: func(s *report) { s.Leader, s.Nodes = "", s.Nodes[1:] }},
	{fails: "n1 reaches no quorum", page: "n1 cannot reach n2, n3", cause: func(s *report) { s.down(1, 2) }},
	{fails: "missing or not ready: n3", page: "n3 is down", cause: func(s *report) { s.down(2) }},
	{fails: "missing or not ready: n3", page: "n3 is not ready", cause: func(s *report) { s.Nodes[2].Healthy, s.Nodes[2].Reason = false, "it is stopping" }},

	{fails: "the release of n2 is too old", page: "The release of n2 is too old", cause: func(s *report) { s.Nodes[1].Version = "0.17.0" }},
	{fails: "the release of n2 is too old", page: "The release of n2 is too old", cause: func(s *report) { s.Nodes[1].Version = "0.6.0" }},
	{page: allIsWell, cause: func(s *report) { s.Nodes[1].Version = "0.18.0" }},

	{alert: "OncedStoreDamaged", fails: "damaged: replace the node", page: "The store of n2 is damaged", cause: func(s *report) { s.damage(1) }},
	{fails: "damaged: replace the node", page: "The store of n2 is damaged", cause: func(s *report) { s.damage(1); s.Nodes[1].Healthy, s.Nodes[1].Reason = false, "damage" }},
	{fails: "first bring back n3", page: "The store of n2 is damaged", cause: func(s *report) { s.damage(1); s.down(2) }},
	{fails: "first find out why", page: "The store of n2 is damaged", cause: func(s *report) { s.damage(1); s.Leader = "" }},
	{fails: "the quorum needs both", page: "The store of n2 is damaged", cause: func(s *report) { s.damage(1); s.Nodes = s.Nodes[:2] }},
	{fails: "replace one node at a time", page: "The store of n2, n3 is damaged", cause: func(s *report) { s.damage(1, 2) }},
	{fails: "no node has an intact copy", page: "The store of n1, n2, n3 is damaged", cause: func(s *report) { s.damage(0, 1, 2) }},

	{alert: "OncedStoreFull", fails: "has reached --max-store", page: "The store is full", cause: func(s *report) { s.store(100) }},
	{fails: "7 resources", page: "7 resources", cause: func(s *report) { s.store(100); s.Records.Resources = 7; s.down(2) }},
	{warns: "at 80% of --max-store", page: "The store is almost full", cause: func(s *report) { s.store(80) }},
	{page: allIsWell, cause: func(s *report) { s.store(79) }},

	{alert: "OncedDiskFull", page: "A disk is almost full", cause: func(s *report) { s.disk(3.9e9, 20e9) }},
	{page: "A disk is almost full", cause: func(s *report) { s.disk(0.4e9, 1e9) }},
	{page: "A disk is almost full", cause: func(s *report) { s.disk(0.1e9, 0) }},
	{page: allIsWell, cause: func(s *report) { s.disk(4.1e9, 20e9) }},
	{page: allIsWell, cause: func(s *report) { s.disk(1.6e9, 0.4e9) }}, // small volumes with room
	{page: allIsWell, cause: func(s *report) { s.disk(0.5e9, 0) }},

	{alert: "OncedNodeRefuses", warns: "overloaded, and some new keys get 503 at n2", page: "The cluster is overloaded", cause: func(s *report) { s.Nodes[1].Overloaded = true }},
	{alert: "OncedNodesDiffer", warns: "different settings for keys", page: "Node configurations differ", cause: func(s *report) { s.Nodes[1].SettingsDigest = "other" }},
	{warns: "accepts plaintext", page: "Unauthenticated access is allowed", cause: func(s *report) { s.Nodes[1].TLS = "migration" }},
	{warns: "were set back", page: "were set back", cause: func(s *report) { s.TimeAhead = status.LargeClockStep.Milliseconds() + 1 }},
	{page: allIsWell, cause: func(s *report) { s.TimeAhead = status.LargeClockStep.Milliseconds() }},

	{warns: "expires in 5h", page: "The token shop expires in", cause: func(s *report) { s.token(status.EndingToken{}, 5) }},
	{warns: "has expired", page: "The token shop has expired", cause: func(s *report) { s.token(status.EndingToken{}, -1) }},
	{warns: "the old secret", page: "The old secret of shop", cause: func(s *report) { s.token(status.EndingToken{Secret: status.OldSecret}, 5) }},
	{warns: "has 2 duplicates", page: "The unique field email has 2 duplicates", cause: func(s *report) {
		s.Unique = []status.UniqueField{{Field: "email", State: status.UniqueComplete, Duplicates: 2}}
	}},
	{warns: "stuck at the resource r1", page: "The build of the unique field email is stuck", cause: func(s *report) {
		s.Unique = []status.UniqueField{{Field: "email", State: status.UniqueBuilding, StuckAt: &status.ResourceName{Namespace: "shop", ID: "r1"}}}
	}},

	{alert: "OncedGatewaysDiffer", fails: "different configurations", page: "Gateway configurations differ", cause: func(s *report) { s.Gateways[1].Settings = "other" }},
	{alert: "OncedServiceNamesDiffer", fails: "differ in --service", page: "Gateway configurations differ", cause: func(s *report) { s.Gateways[1].Service = "other" }},
	{fails: "does not trust the CA", page: "will be unable to connect", cause: func(s *report) { s.Gateways[1].Missing = "new" }},
	{warns: "these have none: b", page: "has no service name", cause: func(s *report) { s.Gateways[1].Service, s.Gateways[1].Upstream = "", "other" }},
	{alert: "OncedRouteProblem", warns: "route /pay of shop", page: "Route /pay of shop has a problem", cause: func(s *report) {
		s.Gateways[1].Problems = []status.RouteProblem{{Route: "/pay", Kind: "refuses", Text: "no key"}}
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

// beyondConditions are the functions of onced status whose texts name no condition of the cluster that responded.
var beyondConditions = []string{
	"Help", "settingsLine", "status", // the last one fails if the response is not JSON
	"awaitReady", "notReady", "differentClusters", // these are about --addr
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
		s.Term = current.Load().Term + 1 // tells this report from the last
		current.Store(s)
		b.eval(`void refresh()`)
		stdout, stderr, err := operate(t, nil, "status", "--addr", origin)
		eventually.True(t, "the page to show the report", func() bool {
			page = b.eval(fmt.Sprintf(`last.cluster.term === %d && !silent && at("news").innerText`, s.Term))
			return page != "false"
		})
		if err != nil || stderr != "" || strings.Contains(stdout, "Warning") {
			said = stdout + stderr
		}
		return said, err != nil, page
	}

	var allSaid strings.Builder
	for _, want := range conditions {
		s := healthy()
		want.cause(s)
		said, failed, page := look(s)
		allSaid.WriteString(said)
		if text := cmp.Or(want.fails, want.warns); !strings.Contains(said, text) || (said == "") != (text == "") || failed != (want.fails != "") {
			t.Errorf("onced status should fail with %q, or warn of %q. It fails: %t, and says\n%s", want.fails, want.warns, failed, said)
		}
		if !strings.Contains(page, want.page) || said != "" && strings.Contains(page, allIsWell) {
			t.Errorf("the page should say %q, and says %s. onced status says\n%s", want.page, page, said)
		}
		if want.alert != "" {
			b.shoot(want.alert)
		}
	}
	for _, text := range statusTexts(t) {
		for _, part := range formatVerb.Split(text, -1) {
			if !strings.Contains(allSaid.String(), part) {
				t.Errorf("no condition makes onced status say %q: add one to conditions, and to api/ui/headline.js", text)
				break
			}
		}
	}

	// A new condition may reuse a text, or stand in another file. So each field also gets an odd value in turn.
	for i := range plainFields(healthy()) {
		s := healthy()
		f := plainFields(s)[i]
		switch {
		case f.Kind() == reflect.Bool:
			f.SetBool(!f.Bool())
		case f.Kind() == reflect.String:
			f.SetString("odd")
		case f.CanInt():
			f.SetInt(1 << 40)
		case f.CanUint():
			f.SetUint(1 << 30)
		}
		if said, _, page := look(s); said != "" && strings.Contains(page, allIsWell) {
			t.Errorf("the page says %s, and onced status says\n%s", page, said)
		}
	}
}

// plainFields returns the numbers, strings and booleans of the cluster, of n2, and of the gateway b.
func plainFields(s *report) (all []reflect.Value) {
	var add func(v reflect.Value)
	add = func(v reflect.Value) {
		switch v.Kind() {
		case reflect.Slice:
			if v.Len() > 1 {
				add(v.Index(1))
			}
		case reflect.Pointer:
			if v.IsNil() {
				v.Set(reflect.New(v.Type().Elem()))
			}
			add(v.Elem())
		case reflect.Struct:
			for _, field := range v.Fields() {
				add(field)
			}
		default:
			all = append(all, v)
		}
	}
	add(reflect.ValueOf(s))
	return all
}

var formatVerb = regexp.MustCompile(`%(\[\d\])?[a-z%]`)

// statusTexts returns the strings of three words or more in the functions of onced status.
func statusTexts(t *testing.T) (texts []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "../../../cmd/onced/internal/ctl/status.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			return !slices.Contains(beyondConditions, n.Name.Name)
		case *ast.StructType: // its tags have the help of flags
			return false
		case *ast.BasicLit:
			text, _ := strconv.Unquote(n.Value)
			if strings.Count(text, " ") >= 2 && !strings.Contains(text, "\t") && !strings.HasPrefix(text, "The last backup") { // tabs are in tables
				texts = append(texts, text)
			}
		}
		return true
	})
	return texts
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
				t.Errorf("add %s to conditions and to api/ui/headline.js, or to alertsBeyondANode", rule.Alert)
			}
		}
	}
}
