package api

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"reflect"
	"strings"
	"testing"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// accessLine is a line of the access log, without the fields that are the same for all requests of a test.
type accessLine struct {
	Method, Route        string
	Status               int
	Outcome, Key, Reason string
}

// newLoggedService returns a service with an access log, and a function that returns its new lines. No line
// may contain the word "private".
func newLoggedService(t *testing.T, change ...func(*Config)) (*service, func() []accessLine) {
	out := new(bytes.Buffer)
	s := newService(t, append(change, func(c *Config) {
		c.AccessLog, c.Log = true, slog.New(slog.NewJSONHandler(out, &slog.HandlerOptions{Level: slog.LevelError}))
	})...)
	return s, func() (lines []accessLine) {
		t.Helper()
		for text := range strings.Lines(out.String()) {
			var line struct {
				accessLine
				Msg, Address, Port string
				Ms                 *float64
			}
			if err := json.Unmarshal([]byte(text), &line); err != nil || line.Msg != "request" || line.Address != "192.0.2.1" || line.Port != "api" || line.Ms == nil {
				t.Errorf("a line is %s (%v)", text, err)
			}
			if strings.Contains(text, "private") || strings.Contains(text, credentialPrefix) {
				t.Errorf("a line has a key, a token or data: %s", text)
			}
			lines = append(lines, line.accessLine)
		}
		out.Reset()
		return lines
	}
}

func TestTheAccessLogSaysWhatEachCallGot(t *testing.T) {
	s, logged := newLoggedService(t)
	created, claimed := fsm.Key{Namespace: protocol.DefaultNamespace, Key: "private-1"}.Hash(), fsm.Key{Namespace: protocol.DefaultNamespace, Key: "private-2"}.Hash()
	const claim = "/v1/keys/private-2/claim"
	for _, tc := range []struct {
		path, body string
		want       accessLine
	}{
		{"/create", `{"idempotencyKey":"private-1","data":"private"}`, accessLine{"POST", "/create", 201, "first", created, ""}},
		{"/create", `{"idempotencyKey":"private-1","data":"private"}`, accessLine{"POST", "/create", 201, "replayed", created, ""}},
		{"/create", `{"idempotencyKey":"private-1","data":"other"}`, accessLine{"POST", "/create", 422, "key-reused", created, "other-fingerprint"}},
		{"/v1/keys/private-1/claim", `{}`, accessLine{"POST", claimRoute, 422, "key-reused", created, "other-api"}},
		{claim, `{"fingerprint":"private"}`, accessLine{"POST", claimRoute, 201, "first", claimed, ""}},
		{claim, `{"fingerprint":"private"}`, accessLine{"POST", claimRoute, 409, "in-progress", claimed, ""}},
		{claim, `{"fingerprint":"other"}`, accessLine{"POST", claimRoute, 422, "key-reused", claimed, "other-fingerprint"}},
		{"/create", `{"idempotencyKey":"private-2","data":1}`, accessLine{"POST", "/create", 422, "key-reused", claimed, "other-api"}},
		{"/v1/keys/private-2", "", accessLine{"GET", "/v1/keys/{key}", 200, "ok", claimed, ""}},
		{"/v1/keys?prefix=private", "", accessLine{"GET", "/v1/keys", 200, "ok", "", ""}},
		{"/create", `{"private":1}`, accessLine{"POST", "/create", 400, "bad-request", "", ""}}, // the error's detail quotes the field
		{"/resources/private", "", accessLine{"GET", "/resources/{id}", 404, "not-found", "", ""}},
		{"/private", "", accessLine{"GET", "none", 404, "not-found", "", ""}},
	} {
		s.send(tc.want.Method, tc.path, tc.body).wants(tc.want.Status)
		if got := logged(); !reflect.DeepEqual(got, []accessLine{tc.want}) {
			t.Errorf("%s %s is logged as %v, want %v", tc.path, tc.body, got, tc.want)
		}
	}

	s.node.err = cluster.ErrUnavailable
	s.send("GET", "/resources", "").wants(503)
	if got := logged(); len(got) != 1 || got[0].Outcome != "unavailable" {
		t.Errorf("a 503 is logged as %v", got)
	}
}

func TestTheAccessLogNamesADuplicateResource(t *testing.T) {
	s, logged := newLoggedService(t, withUnique("email"))
	for _, want := range []accessLine{{Key: "a", Status: 201, Outcome: "first"}, {Key: "b", Status: 409, Outcome: "duplicate-resource"}, {Key: "b", Status: 409, Outcome: "replayed"}} {
		s.send("POST", "/create", `{"data":{"email":"private"}}`, "Idempotency-Key", want.Key).wants(want.Status)
		if got := logged(); len(got) != 1 || got[0].Outcome != want.Outcome {
			t.Errorf("got %v, want the outcome %s", got, want.Outcome)
		}
	}
}

// A gateway gets the status 200 with each outcome of a command.
func TestTheAccessLogHasTheOutcomesOfAGatewaysCommands(t *testing.T) {
	s, logged := newLoggedService(t)
	other, stale := gatewayClaim(), &fsm.Command{Kind: fsm.Kind_RENEW, Namespace: "anyone's", Key: "k", Fence: 999}
	other.Fingerprint = []byte("private")
	s.command(gatewayClaim()).outcome(fsm.Code_GRANTED)
	s.command(other).outcome(fsm.Code_KEY_REUSED)
	s.command(stale).outcome(fsm.Code_STALE_FENCE)
	line := func(outcome, reason string) accessLine {
		return accessLine{"POST", "/v1/commands", 200, outcome, fsm.Key{Namespace: "anyone's", Key: "k"}.Hash(), reason}
	}
	if got, want := logged(), []accessLine{line("first", ""), line("key-reused", "other-fingerprint"), line("stale-fence", "")}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestTheAccessLogHasNoToken(t *testing.T) {
	s, logged := newLoggedService(t, func(c *Config) { c.Closed, c.IsOperator = true, isFile })
	shop := s.as(operatorSecret, "POST", "/v1/tokens", `{"name":"shop","namespace":"shop"}`).secret(201)
	s.as(operatorSecret, "DELETE", "/v1/tokens/"+shop, "").wants(404)
	s.as(shop, "POST", "/v1/keys/private/claim", "").wants(201)
	s.as(shop+"x", "POST", "/v1/keys/private/claim", "").wants(401)
	want := []accessLine{
		{"POST", "/v1/tokens", 201, "ok", "", ""},
		{"DELETE", "/v1/tokens/{name}", 404, "not-found", "", ""},
		{"POST", claimRoute, 201, "first", fsm.Key{Namespace: "shop", Key: "private"}.Hash(), ""},
		{"POST", claimRoute, 401, "unauthenticated", "", ""},
	}
	if got := logged(); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestTheAccessLogOmitsProbesAndIsOffByDefault(t *testing.T) {
	s, logged := newLoggedService(t)
	for _, path := range []string{"/livez", "/readyz", "/metrics", "/v1/commands"} {
		s.send("GET", path, "").wants(200)
	}
	if got := logged(); got != nil {
		t.Errorf("probes are logged: %v", got)
	}
	s = newService(t)
	s.send("POST", "/create", `{"idempotencyKey":"k","data":1}`).wants(201)
	if s.log.Len() > 0 {
		t.Errorf("without AccessLog, the log has %s", s.log)
	}
}
