package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/cluster/status"
)

func TestStatusIsATable(t *testing.T) {
	s := newStandIn(t, 200, `{"cluster_id":"c","leader":"n2","term":3,"nodes":[
		{"id":"n1","raft_addr":"10.0.0.1:7001","http_addr":"127.0.0.1:8001","voter":true,"healthy":true,"applied_index":120,"version":"9.9.9","disk_free_bytes":44560000000,"clock_ahead_ms":-3,"keys_blocked":2},
		{"id":"n2","raft_addr":"10.0.0.2:7001","http_addr":":8001","voter":true,"healthy":true,"applied_index":121},
		{"id":"n3","raft_addr":"10.0.0.3:7001","http_addr":"","voter":true,"healthy":true,"applied_index":0},
		{"id":"n5","raft_addr":"10.0.0.5:7001","http_addr":":8001","voter":true,"healthy":false,"applied_index":0},
		{"id":"n4","raft_addr":"node-4:7001","http_addr":"0.0.0.0:8004","voter":false,"healthy":false,"applied_index":9,"reason":"this node is stopping"}]}`)
	out, said, err := operate(t, nil, "status", "--addr", s.addr())
	if !strings.HasPrefix(said, "Warning: 2 keys are blocked. ") {
		t.Errorf("stderr: %q", said)
	}
	want := `NODE  ROLE         TERM  APPLIED  HEALTHY  HTTP            RELEASE  DISK FREE  CLOCK    BLOCKED
n1    follower     3     120      yes      127.0.0.1:8001  9.9.9    41.5GiB    -0.003s  2
n2    leader       3     121      yes      10.0.0.2:8001   unknown  unknown    unknown  unknown
n3    follower     3     0        yes      -               unknown  unknown    unknown  unknown
n5    unreachable  -     -        no       10.0.0.5:8001   unknown  unknown    unknown  unknown
n4    nonvoter     3     9        no       node-4:8004     unknown  unknown    unknown  unknown
n4 is not ready: this node is stopping
`
	if err == nil || out != want {
		t.Errorf("%v, got\n%s\nwant\n%s", err, out, want)
	}
	out, _, err = operate(t, nil, "status", "--json", "--addr", s.addr())
	if err == nil || !strings.Contains(out, `"cluster_id": "c"`) {
		t.Errorf("--json: %v, %s", err, out)
	}
}

func TestStatusFailsUnlessTheClusterIsWhole(t *testing.T) {
	for name, tc := range map[string]struct{ response, want string }{
		"whole":          {`{"leader":"n1","nodes":[{"id":"n1","healthy":true},{"id":"n2","healthy":true}]}`, ""},
		"no leader":      {`{"node":"n3","leader":"","nodes":[{"id":"n1","healthy":true},{"id":"n2"}]}`, "n3 has no leader. Check that a quorum of nodes is running."},
		"a node missing": {`{"leader":"n1","nodes":[{"id":"n1","healthy":true},{"id":"n2"},{"id":"n3"}]}`, "n2, n3 are down. The cluster loses quorum if another node fails. See the last lines of the node's log, and \"A node is down\" in docs/runbook.md."},
		"too old a node": {`{"leader":"n1","nodes":[{"id":"n1","healthy":true,"version":"0.18.0"},{"id":"n2","healthy":true,"version":"0.17.0"}]}`, "The release of n2 is too old. It cannot run beside this release, as " + status.UpgradeStep + "."},
		"not formed":     {`{"leader":"","nodes":[]}`, "The cluster has not formed yet. " + status.QuorumFindings(status.Cluster{})[0].Advice},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStandIn(t, 200, tc.response)
			for _, args := range []string{"status", "status --json", "node list"} {
				out, err := s.onced(t, "", strings.Fields(args)...)
				if out == "" || (err == nil) != (tc.want == "") || err != nil && err.Error() != tc.want {
					t.Errorf("%s: got %v, want %q; stdout %q", args, err, tc.want, out)
				}
			}
		})
	}
}

func TestStatusNamesGatewaysWhoseSettingsDiffer(t *testing.T) {
	const compare = ". Unless a rollout is in progress, compare them with `onced config gateway`."
	const of = `{"name":"%s","service":"%s","settings_digest":"%s"}`
	same := fmt.Sprintf(of, "n1", "payments", "aa") + "," + fmt.Sprintf(of, "n2", "payments", "aa") + "," + fmt.Sprintf(of, "web-1:9001", "orders", "bb")
	for name, tc := range map[string]struct{ gateways, want string }{
		"the same":         {same, ""},
		"of one service":   {same + "," + fmt.Sprintf(of, "web-2:9001", "payments", "cc"), "Gateways of the same service have different configurations. A retry may run again at another of these: n1 (aa), n2 (aa), web-2:9001 (cc)" + compare},
		"with an old file": {same + `,{"name":"web-3:9001","service":"","settings_digest":"dd","missing_authority":"onced cluster AB"}`, "The gateway web-3:9001 does not trust the CA \"onced cluster AB\". It will lose its connection to the cluster: replace its --tls file with the current output of `onced cert ca`."},
		"of one upstream":  {same + `,{"name":"a","service":"pay","settings_digest":"aa","upstream_digest":"1"},{"name":"b","service":"payments","settings_digest":"aa","upstream_digest":"1"}`, "Gateways with the same --upstream differ in --service. A retry may run again at another of these: a (pay), b (payments)" + compare},
		"without service":  {same + "," + fmt.Sprintf(of, "a", "", "cc") + "," + fmt.Sprintf(of, "b", "", "dd"), "Gateways of the same service have different configurations. A retry may run again at another of these: a (cc), b (dd)" + compare},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStandIn(t, 200, `{"leader":"n1","nodes":[{"id":"n1","healthy":true}],"gateways":[`+tc.gateways+`]}`)
			if err := run(t.Context(), []string{"status", "--addr", s.addr()}, nil, io.Discard, io.Discard); tc.want == "" && err != nil || tc.want != "" && (err == nil || err.Error() != tc.want) {
				t.Errorf("got %v, want %s", err, tc.want)
			}
			// --wait is used while settings are changed node by node.
			var stderr bytes.Buffer
			err := run(t.Context(), []string{"status", "--wait", "1m", "--addr", s.addr()}, nil, io.Discard, &stderr)
			if err != nil || !strings.Contains(stderr.String(), tc.want) || (stderr.Len() == 0) != (tc.want == "") {
				t.Errorf("with --wait: %v, stderr %q", err, &stderr)
			}
		})
	}
}

func TestStatusSaysWhatANodeWithoutAClusterWaitsFor(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" {
			w.WriteHeader(503)
			io.WriteString(w, `{"type":"urn:onced:unavailable","detail":"waiting to be added"}`)
			return
		}
		io.WriteString(w, `{"leader":"","nodes":[]}`)
	}))
	defer s.Close()
	err := run(t.Context(), []string{"status", "--addr", s.URL}, nil, io.Discard, io.Discard)
	if want := "unavailable: waiting to be added (503)"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestStatusWaitsUntilTheClusterIsWhole(t *testing.T) {
	var asked atomic.Int32
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" {
			io.WriteString(w, readyResponse)
			return
		}
		healthy := "false"
		if r.URL.Path == "/v1/cluster" && asked.Add(1) > 3 {
			healthy = "true"
		}
		io.WriteString(w, `{"leader":"n1","nodes":[{"id":"n1","healthy":`+healthy+`}]}`)
	}))
	defer s.Close()
	if err := run(t.Context(), []string{"status", "--wait", "1m", "--addr", s.URL}, nil, io.Discard, io.Discard); err != nil {
		t.Error(err)
	}
}

// manualDeadline is a context whose deadline passes when the test closes its channel.
type manualDeadline struct {
	context.Context
	passed chan struct{}
}

func (d manualDeadline) Done() <-chan struct{} { return d.passed }

func (d manualDeadline) Err() error {
	select {
	case <-d.passed:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

// The wait ends during the second request, so the command has read one response. In forming.txtar, of
// internal/tests/system, it ends by the clock.
func TestStatusWaitSaysWhatItWaitedFor(t *testing.T) {
	deadline := manualDeadline{context.Background(), make(chan struct{})}
	var asked atomic.Int32
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if asked.Add(1) == 2 {
			close(deadline.passed)
			<-r.Context().Done()
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, `{"type":"urn:onced:unavailable","detail":"still forming"}`)
	}))
	defer s.Close()
	addr := s.Listener.Addr().String()
	var stderr bytes.Buffer
	err := run(deadline, []string{"status", "--wait", "1m", "--addr", addr}, nil, io.Discard, &stderr)
	if want := addr + " is not ready after 1m0s: unavailable: still forming (503)"; err == nil || err.Error() != want || stderr.Len() > 0 {
		t.Errorf("got %v and %q, want %s", err, &stderr, want)
	}
}

func TestStatusDoesNotWaitForANodeToSpeakTLS(t *testing.T) {
	file := filepath.Join(t.TempDir(), "onced.pem")
	if err := run(t.Context(), []string{"cert", "init", file}, nil, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	s := newStandIn(t, 200, `{}`)
	_, err := s.onced(t, "", "status", "--wait", "10m", "--tls", file)
	if want := "not waiting, because the error is permanent: " + s.addr() + " speaks plain text: remove --tls (ONCED_TLS)"; err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
	s = newStandIn(t, 400, `{"type":"urn:onced:bad-request","detail":"this port speaks TLS: use https://"}`)
	_, err = s.onced(t, "", "status", "--wait", "10m")
	if err == nil || !strings.Contains(err.Error(), "pass the cluster file") {
		t.Errorf("got %v", err)
	}
}

func TestNodesOfDifferentClustersAreNoCluster(t *testing.T) {
	const one = `"leader":"n1","nodes":[{"id":"n1","healthy":true}]}`
	a, b, c := newStandIn(t, 200, `{"cluster_id":"a",`+one), newStandIn(t, 200, `{"cluster_id":"a",`+one), newStandIn(t, 200, `{"cluster_id":"c",`+one)
	out, err := c.onced(t, "", "status", "--wait", "1m", "--addr", a.addr(), "--addr", b.addr())
	if err == nil || !strings.HasPrefix(err.Error(), a.addr()+" and "+c.addr()+" belong to different clusters") || out != "" {
		t.Errorf("got %v, %s", err, out)
	}
}

func TestAnAddressMayBeAURL(t *testing.T) {
	s := newStandIn(t, 200, recordResponse)
	for _, addr := range []string{s.addr(), "http://" + s.addr(), "http://" + s.addr() + "/", s.addr() + "/", ` "` + s.addr() + `" `} {
		t.Setenv("ONCED_ADDR", addr)
		s.got = ""
		if err := run(t.Context(), []string{"key", "get", "k"}, nil, io.Discard, io.Discard); err != nil || s.got != "GET /v1/keys/k" {
			t.Errorf("%q: got %q, %v", addr, s.got, err)
		}
	}
	for addr, want := range map[string]string{
		"ftp://h:1":       "is not host:port",
		"h":               "is not host:port, such as",
		"http://h:1/v1":   "is not host:port",
		"http://h:1?a":    "is not host:port",
		"http://u@h:8001": "is not host:port",
	} {
		err := run(t.Context(), []string{"key", "get", "k", "--addr", addr}, nil, io.Discard, io.Discard)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", addr, err, want)
		}
	}
}

func TestStatusSaysWhatWillHurt(t *testing.T) {
	const start = `{"leader":"n1","cluster_time":"2026-03-01T10:00:00.000Z",`
	token := func(secret, ends string) string {
		return `"nodes":[{"id":"n1","healthy":true}],"ending_tokens":[{"name":"shop","secret":"` + secret + `","ends_at":"2026-03-01T` + ends + `:00:00.000Z","used_at":"2026-03-01T09:59:58.000Z"}]}`
	}
	store := func(bytes string) string {
		return `"nodes":[{"id":"n1","healthy":true,"store_limit_bytes":100,"store_bytes":` + bytes + `}]}`
	}
	for _, c := range []struct{ response, warning, fault string }{
		{store("79"), "", ""},
		{store("80"), "The store of n1 is at 80% of --max-store", ""},
		{store("100"), "", "The store of n1 has reached --max-store. New keys get 507"},
		{`"records":{"resources":7},` + store("100"), "", "0 keys, which expire, and 7 resources, which do not by default. Delete resources"},
		{token("old", "15"), "The old secret of the token shop expires in 5h. It was used 2s ago", ""},
		{token("old", "15"), "An onced library keeps the old secret until a node rejects it", ""},
		{token("current", "10"), "The token shop has expired. It was used 2s ago", ""},
	} {
		addr := newStandIn(t, 200, start+c.response).addr()
		_, said, err := operate(t, nil, "status", "--addr", addr)
		if !strings.Contains(said, c.warning) || (said == "") != (c.warning == "") || (err == nil) != (c.fault == "") || err != nil && !strings.Contains(err.Error(), c.fault) {
			t.Errorf("%s: error %v, stderr %q", c.response, err, said)
		}
		// The limit is raised node by node, with --wait between them.
		if _, said, err := operate(t, nil, "status", "--wait", "1m", "--addr", addr); err != nil || !strings.Contains(said, c.warning+c.fault) {
			t.Errorf("%s with --wait: error %v, stderr %q", c.response, err, said)
		}
	}
}

func TestStatusSaysWhatToDoAboutADamagedStore(t *testing.T) {
	s := newStandIn(t, 200, `{"leader":"n1","nodes":[{"id":"n1","healthy":true},{"id":"n2","reason":"damaged","store_damaged":true}]}`)
	if _, err := s.onced(t, "", "status"); err == nil || !strings.Contains(err.Error(), `The store of n2 is damaged. Replace the node, as "A store is damaged"`) {
		t.Errorf("it says %v", err)
	}
}

func TestStatusDoesNotAdviseToReplaceTheOnlyCopy(t *testing.T) {
	s := newStandIn(t, 200, `{"leader":"n1","nodes":[{"id":"n1","healthy":true,"store_damaged":true}]}`)
	if _, err := s.onced(t, "", "status"); err == nil || !strings.Contains(err.Error(), "keep its data directory") {
		t.Errorf("it says %v", err)
	}
}

func TestStatusWarnsOfNodesWithDifferentSettings(t *testing.T) {
	for third, want := range map[string]string{"aa": "", "": "", "bb": "The nodes have different settings for keys (n1, n2 against n3)"} {
		addr := newStandIn(t, 200, `{"leader":"n1","nodes":[{"id":"n1","healthy":true,"settings_digest":"aa"},{"id":"n2","healthy":true,"settings_digest":"aa"},{"id":"n3","healthy":true,"settings_digest":"`+third+`"}]}`).addr()
		if _, said, err := operate(t, nil, "status", "--addr", addr); err != nil || !strings.Contains(said, want) || (said == "") != (want == "") {
			t.Errorf("with %q: error %v, stderr %q", third, err, said)
		}
	}
}
