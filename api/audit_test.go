package api

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/httpserver"
)

// newAuditedService returns a service that needs credentials, and a function that returns the new
// lines of its audit log.
func newAuditedService(t *testing.T) (*service, func() []map[string]any) {
	out := new(bytes.Buffer)
	s := newService(t, func(c *Config) {
		c.Closed, c.IsOperator = true, isFile
		c.Audit = httpserver.NewAudit(slog.New(slog.NewJSONHandler(out, nil)))
	})
	return s, func() (lines []map[string]any) {
		t.Helper()
		for line := range strings.Lines(out.String()) {
			var fields map[string]any
			if err := json.Unmarshal([]byte(line), &fields); err != nil {
				t.Fatal(err)
			}
			if strings.Contains(line, "onced_") || strings.Contains(line, "secret") {
				t.Errorf("the audit log has %s", line)
			}
			lines = append(lines, fields)
		}
		out.Reset()
		return lines
	}
}

func TestTheAuditLogSaysWhoDidWhat(t *testing.T) {
	s, audit := newAuditedService(t)
	shop := s.as(operatorSecret, "POST", "/v1/tokens", `{"name":"shop","namespace":"shop"}`).secret(201)
	audit()
	s.as(shop, "POST", "/v1/keys/secret/claim", "").wants(201)
	s.as(shop, "GET", "/v1/keys?prefix=secret", "").wants(200)
	s.as(shop, "DELETE", "/resources/r", "").wants(204)
	s.send("GET", "/readyz", "").wants(200)
	if lines := audit(); len(lines) != 0 {
		t.Errorf("a client's calls are in it: %v", lines)
	}
	for _, test := range []struct {
		secret, method, path, body   string
		token, route, target, status any
	}{
		{operatorSecret, "POST", "/v1/tokens", `{"name":"bank","namespace":"bank"}`, "operator", "/v1/tokens", "bank", 201.0},
		{operatorSecret, "POST", "/v1/tokens/bank/rotate", ``, "operator", "/v1/tokens/{name}/rotate", "bank", 200.0},
		{operatorSecret, "DELETE", "/v1/tokens/" + shop, ``, "operator", "/v1/tokens/{name}", "", 404.0},
		{operatorSecret, "GET", "/v1/keys/secret?namespace=shop", ``, "operator", "/v1/keys/{key}", fsm.Key{Namespace: "shop", Key: "secret"}.Hash(), 200.0},
		{operatorSecret, "DELETE", "/v1/keys/secret?namespace=shop&fence=1&force=true", ``, "operator", "/v1/keys/{key}", fsm.Key{Namespace: "shop", Key: "secret"}.Hash(), 204.0},
		{operatorSecret, "POST", "/v1/cluster/nodes", `{"id":"n4","raft_addr":"h:1"}`, "operator", "/v1/cluster/nodes", "n4", 201.0},
		{operatorSecret, "DELETE", "/v1/cluster/nodes/n4", ``, "operator", "/v1/cluster/nodes/{id}", "n4", 204.0},
		{operatorSecret, "GET", "/v1/backup", ``, "operator", "/v1/backup", "", 200.0},
		{operatorSecret, "DELETE", "/resources/r", ``, "operator", "/resources/{id}", "r", 204.0},
		{operatorSecret, "DELETE", "/resources/r?namespace=shop", ``, "operator", "/resources/{id}", "r", 204.0},
		{operatorSecret, "GET", "/resources?all_namespaces=true", ``, "operator", "/resources", "", 200.0},
		{shop, "GET", "/v1/backup", ``, "shop", "/v1/backup", "", 403.0},
		{shop + "x", "GET", "/v1/keys/secret", ``, "", "/v1/keys/{key}", fsm.Key{Key: "secret"}.Hash(), 401.0},
	} {
		s.as(test.secret, test.method, test.path, test.body)
		lines := audit()
		if len(lines) != 1 {
			t.Errorf("%s %s is in it as %v", test.method, test.path, lines)
			continue
		}
		for field, want := range map[string]any{
			"msg": "audit", "address": "192.0.2.1", "method": test.method,
			"token": test.token, "route": test.route, "target": test.target, "status": test.status,
		} {
			if lines[0][field] != want {
				t.Errorf("%s %s: %s is %v, want %v", test.method, test.path, field, lines[0][field], want)
			}
		}
	}
}

func TestRefusalsDoNotFloodTheAuditLog(t *testing.T) {
	s, audit := newAuditedService(t)
	const sent = 1000
	for range sent {
		s.serve(httptest.NewRequest("GET", "/v1/keys", nil))
	}
	lines, told := audit(), 0.0
	for _, line := range lines {
		told += 1 + line["unlogged"].(float64)
	}
	if len(lines) < 10 || len(lines) > sent/2 || told > sent {
		t.Errorf("%d refusals of %d are in it, which tell of %v", len(lines), sent, told)
	}
}

func TestMetricsAreOpenIfAskedFor(t *testing.T) {
	s := newService(t, func(c *Config) { c.Closed, c.OpenMetrics = true, true })
	s.send("GET", "/metrics", "").wants(200)
	s.send("HEAD", "/metrics", "").wants(200)
	s.send("GET", "/v1/cluster", "").wants(401)
	newClosedService(t).send("GET", "/metrics", "").wants(401)
}

func TestANamespaceHasAsManyClaimsInFlightAsItMay(t *testing.T) {
	s := newService(t, func(c *Config) { c.MaxInFlightPerNamespace = 1 })
	token := s.send("POST", "/v1/tokens", `{"name":"shop","namespace":"shop"}`).secret(201)
	inside := false
	s.node.inBegin = func() {
		if inside {
			return
		}
		inside = true
		for _, call := range [][2]string{{"/v1/keys/other/claim", ""}, {"/create", `{"idempotencyKey":"c","data":1}`}} {
			s.send("POST", call[0], call[1]).wantsHeader("Retry-After", "1").wantsProblem(429, "overloaded")
		}
		s.send("GET", "/v1/keys", "").wants(200)
		s.as(token, "POST", "/v1/keys/k/claim", "").wants(201)
	}
	s.send("POST", "/v1/keys/k/claim", "").wants(201)
	s.send("POST", "/v1/keys/other/claim", "").wants(201)
	if s.node.began != 3 {
		t.Errorf("%d claims were begun, want 3", s.node.began)
	}
}

func TestANewKeyOverTheQuotaIsRefused(t *testing.T) {
	s := newService(t)
	s.node.err = cluster.ErrFull
	s.send("POST", "/v1/keys/k/claim", "").wantsProblem(507, "quota-exceeded")
	s.send("POST", "/create", `{"idempotencyKey":"c","data":1}`).wantsProblem(507, "quota-exceeded")
}
