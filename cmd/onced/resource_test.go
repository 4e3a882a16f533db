package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/inprocess"
)

// resourceRig runs `onced resource` against a real node with --unique email.
type resourceRig struct {
	*testing.T
	node *cluster.Node
	api  http.Handler
	addr string
}

func newResourceRig(t *testing.T) *resourceRig {
	configs := inprocess.Configs(t, 1)
	metrics := prometheus.NewRegistry()
	configs[0].Unique, configs[0].Metrics = []string{"email"}, metrics
	node := inprocess.Start(t, configs)[0]
	r := &resourceRig{T: t, node: node, api: api.New(api.Config{Cluster: node, Metrics: metrics})}
	r.addr = r.listen(r.api.ServeHTTP)
	return r
}

func (r *resourceRig) listen(handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	r.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func (r *resourceRig) run(line string) (stdout, stderr string, err error) {
	stdin := strings.NewReader("\ufeff{\n  \"email\": \"ann+shop@example.com\", \"n\": 9007199254740993, \"s\": \"<&>\"\n}\n")
	return operate(r.T, stdin, strings.Fields("resource "+line+" --addr "+r.addr)...)
}

// succeeds returns the command's output. Its stderr must have note, or be empty if that is "".
func (r *resourceRig) succeeds(line, note string) string {
	r.Helper()
	stdout, stderr, err := r.run(line)
	if err != nil || !strings.Contains(stderr, note) || note == "" && stderr != "" {
		r.Fatalf("%s: error %v, stderr %q, want %q", line, err, stderr, note)
	}
	return stdout
}

func (r *resourceRig) fails(line, want string) {
	r.Helper()
	if _, _, err := r.run(line); err == nil || !strings.Contains(err.Error(), want) {
		r.Errorf("%s: error %v, want %q", line, err, want)
	}
}

func TestAResourceIsManagedByCommands(t *testing.T) {
	r := newResourceRig(t)
	const shop = " --namespace shop"
	created := r.succeeds("create signup-1 --data @-"+shop, "")
	var resource struct{ ID string }
	if err := json.Unmarshal([]byte(created), &resource); err != nil {
		t.Fatal(err)
	}
	id := resource.ID
	for line, note := range map[string]string{"create --key=signup-1 --data @-": "No new resource", "get " + id: "", "find email ann+shop@example.com": ""} {
		if got := r.succeeds(line+shop, note); got != created {
			t.Errorf("%s prints %s, want %s", line, got, created)
		}
	}
	for line, want := range map[string]string{
		"create signup-2 --data @-" + shop: id, "create signup-1 --data 1" + shop: "key-reused", "create k --data ann": "not JSON", "create --data 1": "<key>",
		"get " + id: "--namespace", "find email bob" + shop: `"shop"`, "find name ann": "fields: email",
		"delete signup-1" + shop: id, "delete " + id: `"shop"`, "list --namespace=": "is empty", "list --all-namespaces" + shop: "only one",
	} {
		r.fails(line, want)
	}
	r.succeeds("list", "no resources")
	want := `{"id":"` + id + `","data":{"email":"ann+shop@example.com","n":9007199254740993,"s":"<&>"},"namespace":"shop"}` + "\n"
	if got := r.succeeds("list --all-namespaces", ""); got != want {
		t.Errorf("got  %swant %s", got, want)
	}
	r.succeeds("delete "+id+shop, "")
	r.succeeds("delete "+id+shop, "Nothing was deleted")
}

func TestADeleteCanErase(t *testing.T) {
	r := newResourceRig(t)
	create := func(key string) string {
		var resource struct{ ID string }
		if err := json.Unmarshal([]byte(r.succeeds("create "+key+" --data @- --namespace shop", "")), &resource); err != nil {
			t.Fatal(err)
		}
		return resource.ID
	}
	id := create("erased")
	r.fails("delete --erase "+id, `"shop"`)
	r.fails("delete --erase erased --namespace shop", id)
	r.succeeds("delete --erase "+id+" --namespace shop", "")
	r.fails("create erased --data @- --namespace shop", "response-not-kept")

	id = create("deleted")
	r.succeeds("delete "+id+" --namespace shop", "")
	for range 2 {
		r.succeeds("delete --erase "+id+" --namespace shop", "")
	}
	r.fails("create deleted --data @- --namespace shop", "response-not-kept")
}

func TestAHoldShowsItsEndAndIsReplaced(t *testing.T) {
	r := newResourceRig(t)
	for flag, want := range map[string]string{"--expires-in 10ms": "expires_in", "--expires-in=": "is empty", "--replaces=": "is empty", "--replaces hold": "replaces"} {
		r.fails("create k --data 1 "+flag, want)
	}
	r.succeeds("list", "no resources")

	created := r.succeeds("create hold --data @- --expires-in 1d", "")
	var hold struct {
		ID  string
		End time.Time `json:"expires_at"`
	}
	if err := json.Unmarshal([]byte(created), &hold); err != nil || time.Until(hold.End).Round(time.Hour) != 24*time.Hour {
		t.Fatalf("it prints %s: %v", created, err)
	}
	for line, note := range map[string]string{"create hold --data @- --expires-in 1h": "No new resource", "get " + hold.ID: "", "find email ann+shop@example.com": ""} {
		if got := r.succeeds(line, note); got != created {
			t.Errorf("%s prints %s, want %s", line, got, created)
		}
	}
	if order := r.succeeds("create order --data @- --replaces "+hold.ID, ""); strings.Contains(order, "expires_at") {
		t.Errorf("the order is %s", order)
	}
	if _, _, err := r.run("create rival --data 1 --replaces " + hold.ID); !errors.Is(err, protocol.ResourceGone) || strings.Contains(err.Error(), "its ID is") {
		t.Errorf("a second replace gets %v", err)
	}
	r.succeeds("delete --erase "+hold.ID, "")
}

func TestAnImportDoesNotAdviseStoringErasedDataAgain(t *testing.T) {
	r := newResourceRig(t)
	var imported struct{ ID string }
	if err := json.Unmarshal([]byte(r.succeeds("import - --key-prefix a:", "1 created")), &imported); err != nil {
		t.Fatal(err)
	}
	r.succeeds("delete --erase "+imported.ID, "")
	if stdout, _, err := r.run("import - --key-prefix a:"); err == nil || !strings.Contains(stdout, "has since been erased") || strings.Contains(stdout, "--key-prefix") {
		t.Errorf("stdout %q, error %v", stdout, err)
	}
}

func TestAReplayedConflictIsMarked(t *testing.T) {
	r := newResourceRig(t)
	r.succeeds("create first --data @-", "")
	for _, replayed := range []bool{false, true} {
		_, _, err := r.run("create second --data @-")
		if said := fmt.Sprint(err); !strings.HasPrefix(said, "duplicate-resource: ") || !strings.Contains(said, `the field is "email"`) || strings.Contains(said, "an earlier request") != replayed {
			t.Errorf("replayed: %v, error: %v", replayed, err)
		}
	}
}

func TestACreateIsComparedByItsFingerprint(t *testing.T) {
	r := newResourceRig(t)
	created := r.succeeds(`create k --data 1 --fingerprint "a"`, "")
	if got := r.succeeds(`create k --data 2 --fingerprint "a"`, "No new resource"); got != created {
		t.Errorf("the retry prints %s, want %s", got, created)
	}
	r.fails("create k --data 1 --fingerprint b", "key-reused")
	r.fails("create k --data 1 --fingerprint=", "key-reused")
	r.fails("create k --data 1 --fingerprint \xff", "UTF-8")
}

func TestACreateAndAnImportChooseTheirTTL(t *testing.T) {
	r := newResourceRig(t)
	for _, ttl := range []string{"31d", "10ms", "0s", "soon"} {
		r.fails("create k --data 1 --ttl "+ttl, `ttl: got "`+ttl)
		r.fails("import - --ttl "+ttl, "--ttl")
	}
	r.fails("create k --data 1 --ttl=", "is empty")
	r.succeeds("list", "no resources")

	r.succeeds("create k --data 1 --fingerprint f --ttl 3d", "")
	r.succeeds("create k --data 1 --fingerprint f --ttl 1h", "No new resource")
	if record, err := r.node.Lookup("default", "k"); err != nil || record.GetTtl() != (72*time.Hour).Milliseconds() {
		t.Errorf("the key is %v, %v", record, err)
	}
	earliest := time.Now().Add(47 * time.Hour)
	_, said, err := r.run("import - --key-prefix a: --ttl 2d")
	_, rest, _ := strings.Cut(said, "safe to run again until ")
	until, _, _ := strings.Cut(rest, ",")
	if deadline, _ := time.Parse(time.RFC3339, until); err != nil || deadline.Before(earliest) {
		t.Errorf("error %v, messages:\n%s", err, said)
	}
}

func TestAListOfResourcesHasAllPagesOrFails(t *testing.T) {
	r := newResourceRig(t)
	const count = 1001
	var creates sync.WaitGroup
	for i := range count {
		creates.Go(func() {
			r.api.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/create", strings.NewReader(fmt.Sprintf(`{"idempotencyKey":"%d","data":1}`, i))))
		})
	}
	creates.Wait()
	dying := r.listen(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Query().Has("after") {
			panic(http.ErrAbortHandler)
		}
		r.api.ServeHTTP(w, req)
	})
	r.addr = dying + "," + r.addr
	for _, line := range []string{"list", "list --all-namespaces"} {
		lines := slices.Sorted(strings.Lines(r.succeeds(line, "next node")))
		if len(lines) != count || len(slices.Compact(lines)) != count {
			t.Errorf("%s prints %d lines, want %d different ones", line, len(lines), count)
		}
	}
	r.addr = dying
	r.fails("list", "incomplete after 1000")
}

func TestResourceCommandsBelieveNoOtherProgram(t *testing.T) {
	r := &resourceRig{T: t, addr: newStandIn(t, 200, `{"ok":true}`).addr()}
	for _, line := range []string{"create k --data 1", "get x", "find email a", "list", "delete x"} {
		r.fails(line, "not from a node")
	}
}

func TestAMalformedPageIsNotFromANode(t *testing.T) {
	for _, page := range []string{`{"resources":null}`, `{"resources":7}`, `{"resources":[],"next":7}`, `{"resources":[<p>`, `{"resources":[`, `{"resources":[]}<p>`} {
		r := &resourceRig{T: t, addr: newStandIn(t, 200, page).addr()}
		r.fails("list", "not from a node: check --addr")
		r.fails("find email a", "not from a node: check --addr")
	}
}

func TestABrokenConnectionIsNoMalformedPage(t *testing.T) {
	r := &resourceRig{T: t}
	r.addr = r.listen(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		fmt.Fprint(w, `{"resources":[{"id":`)
	})
	r.fails("list", "read response")
}

func TestAnUnknownPathIsNoMissingResource(t *testing.T) {
	r := newResourceRig(t)
	r.addr = r.listen(func(w http.ResponseWriter, req *http.Request) {
		req.URL.Path = "/v1" + req.URL.Path
		r.api.ServeHTTP(w, req)
	})
	for _, line := range []string{"create k --data 1", "get x", "find email a", "list", "delete x", "import -"} {
		r.fails(line, r.addr+" does not know the path")
	}
}
