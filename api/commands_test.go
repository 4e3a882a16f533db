package api

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/protocol"
)

// command sends a command like a gateway. headers are alternating names and values.
func (s *service) command(c *fsm.Command, headers ...string) *response {
	s.t.Helper()
	body, err := c.MarshalVT()
	if err != nil {
		s.t.Fatal(err)
	}
	return s.send("POST", "/v1/commands", string(body), append(headers, "Content-Type", protocol.CommandType)...)
}

// outcome returns the outcome of a command, and checks its code.
func (a *response) outcome(want fsm.Code) *fsm.Outcome {
	a.t.Helper()
	a.wants(200).wantsHeader("Content-Type", protocol.CommandType).wantsHeader(protocol.ClusterHeader, fmt.Sprint("; level=", fsm.FeatureLevel, "; ttl=86400")) // the cluster is "test"
	o := new(fsm.Outcome)
	if err := o.UnmarshalVT([]byte(a.body)); err != nil || o.Code != want {
		a.t.Fatalf("outcome %v (%v), want %v", o, err, want)
	}
	return o
}

func gatewayClaim() *fsm.Command {
	return &fsm.Command{
		Kind: fsm.Kind_CLAIM, Namespace: "anyone's", Key: "k", Surface: fsm.Surface_SURFACE_GATEWAY, Level: fsm.SpellingLevel,
		AttemptId: "a", Lease: 1000, Ttl: 60_000, OnLapse: fsm.OnLapse_BLOCK,
	}
}

func TestAGatewayRunsCommands(t *testing.T) {
	s := newService(t)
	c := gatewayClaim()
	c.RequestId, c.Term, c.NotAfter = []byte("chosen by sender"), 99, startTime+1000
	granted := s.command(c).outcome(fsm.Code_GRANTED)
	if string(granted.Record.RequestId) == "chosen by sender" {
		t.Error("the request id is that of the sender")
	}
	s.command(gatewayClaim()).outcome(fsm.Code_GRANTED) // from the same attempt
	write := func(kind fsm.Kind) *fsm.Command {
		return &fsm.Command{Kind: kind, Namespace: "anyone's", Key: "k", Fence: granted.Record.Fence, NotAfter: 1}
	}
	s.command(write(fsm.Kind_RENEW)).outcome(fsm.Code_OK)
	if o := s.command(write(fsm.Kind_READ)).outcome(fsm.Code_OK); o.Record.AttemptId != "a" {
		t.Errorf("the record is %v", o.Record)
	}
	done := write(fsm.Kind_COMPLETE)
	done.Response = fsm.NewResponse(201, nil, []byte("done"))
	if o := s.command(done).outcome(fsm.Code_OK); o.Record.Response != nil || o.Record.ExpiresAt == 0 {
		t.Errorf("a completion gets %v", o.Record)
	}
	if o := s.command(gatewayClaim()).outcome(fsm.Code_REPLAY); string(o.Record.Response.Body) != "done" {
		t.Errorf("the replay is %v", o.Record)
	}
	if o := new(fsm.Outcome); o.UnmarshalVT([]byte(s.send("GET", "/v1/commands", "").wants(200).body)) != nil || o.Time != startTime {
		t.Errorf("the node says that it is %v", o)
	}
	s.node.notReady = errBroken
	s.send("GET", "/v1/commands", "").wantsProblem(503, "unavailable")
}

func TestACommandThatNoGatewayMaySendIsRefused(t *testing.T) {
	s := newService(t)
	for _, c := range []*fsm.Command{
		{}, {Kind: fsm.Kind_READ}, {Kind: fsm.Kind_RESOLVE, Namespace: "a", Key: "k", Retry: true}, {Kind: fsm.Kind_FORGET, Namespace: "a", Key: "k"},
		{Kind: fsm.Kind_CREATE}, {Kind: fsm.Kind_FEATURE_LEVEL, Level: 2}, {Kind: fsm.Kind_EXPIRE}, {Kind: fsm.Kind_REVOKE_TOKEN, Token: &fsm.Token{Id: "a"}},
		{Kind: fsm.Kind_RENEW, Namespace: "a", Key: "k", Token: &fsm.Token{Id: "a"}}, {Kind: fsm.Kind_RENEW, Namespace: "a", Key: "k", Origin: &fsm.Origin{Route: "a"}},
		{Kind: fsm.Kind_FAIL, Namespace: "a", Key: "k", FormerNamespace: "b"}, {Kind: fsm.Kind_FAIL, Namespace: "a", Key: "k", Note: "a"},
		{Kind: fsm.Kind_DISMISS}, {Kind: fsm.Kind_CLAIM, Surface: fsm.Surface_SURFACE_KEYS, Namespace: "a", Key: "k", Lease: 1000, Ttl: 1000},
	} {
		s.command(c).wantsProblem(400, "bad-request")
	}
	s.send("POST", "/v1/commands", "\xff", "Content-Type", protocol.CommandType).wantsProblem(400, "bad-request")
	// A field of a later release. In the log it would stop every node.
	s.send("POST", "/v1/commands", "\x08\x01\xfa\x3f\x01x", "Content-Type", protocol.CommandType).wantsProblem(400, "bad-request")
	s.send("POST", "/v1/commands", "{}").wantsProblem(415, "unsupported-media-type")
	if p := s.command(gatewayClaim(), protocol.ClusterHeader, "0198c0de-0000-7000-8000-000000000001").wantsProblem(409, "conflict"); !strings.Contains(p["detail"].(string), "0198c0de") {
		t.Errorf("the problem %v does not name the cluster", p)
	}
	late := gatewayClaim()
	late.NotAfter = startTime
	s.command(late).wantsProblem(503, "unavailable")
	if s.node.began != 0 || s.node.Meta().Fence != 0 {
		t.Error("something was done")
	}
}

func TestAStartingNodeDoesNotSayThatItBelongsToAnotherCluster(t *testing.T) {
	s := newService(t)
	empty, err := fsm.Open(store.NewMem())
	if err != nil {
		t.Fatal(err)
	}
	s.node.Machine = empty
	p := s.send("GET", "/v1/commands", "", protocol.ClusterHeader, "0198c0de-0000-7000-8000-000000000001").wantsProblem(409, "conflict")
	if !strings.Contains(p["detail"].(string), "still starting") {
		t.Errorf("the problem is %v", p)
	}
}

func TestAClaimWhoseGatewayHungUpIsTakenBack(t *testing.T) {
	s := newService(t)
	ctx, hangUp := context.WithCancel(t.Context())
	body, err := gatewayClaim().MarshalVT()
	if err != nil {
		t.Fatal(err)
	}
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/commands", strings.NewReader(string(body)))
	r.Header.Set("Content-Type", protocol.CommandType)
	s.node.afterBegin = hangUp
	s.handler.ServeHTTP(httptest.NewRecorder(), r)
	if s.node.Meta().Fence != 1 || s.node.Meta().Claimed != 0 {
		t.Errorf("of %d grants %d stand, want none of one", s.node.Meta().Fence, s.node.Meta().Claimed)
	}
}

func TestAGatewayListsBlockedKeysOfAllNamespaces(t *testing.T) {
	s := newService(t)
	for _, namespace := range []string{"a", "b"} {
		c := gatewayClaim()
		c.Namespace = namespace
		granted := s.command(c).outcome(fsm.Code_GRANTED)
		s.command(&fsm.Command{Kind: fsm.Kind_FAIL, Namespace: namespace, Key: "k", Fence: granted.Record.Fence}).outcome(fsm.Code_OK)
	}
	if got := s.send("GET", "/v1/blocked?limit=1", "").wants(200).body; !strings.HasPrefix(got, `[{"namespace":"a","key":"k","record":"`) {
		t.Errorf("the first page is %s", got)
	}
	if got := s.send("GET", "/v1/blocked?after_namespace=a&after_key=k", "").wants(200).body; !strings.HasPrefix(got, `[{"namespace":"b","key":"k","record":"`) {
		t.Errorf("behind the first key there is %s", got)
	}
	s.send("GET", "/v1/blocked?limit=1001", "").wantsProblem(400, "bad-request")
}

func TestWhatAGatewaysTokenMayDo(t *testing.T) {
	s := newClosedService(t)
	made := func(body string) string { return s.as(operatorSecret, "POST", "/v1/tokens", body).secret(201) }
	gateway, shop := made(`{"name":"beside","role":"gateway"}`), made(`{"name":"shop","namespace":"shop"}`)
	s.command(gatewayClaim(), "Authorization", "Bearer "+gateway).outcome(fsm.Code_GRANTED)
	s.command(gatewayClaim(), "Authorization", "Bearer "+shop).wantsProblem(403, "forbidden")
	eachCall(func(name, path string, m method) {
		if m.access != Gateway {
			s.as(gateway, name, path, "").wantsProblem(403, "forbidden")
		}
	})
	holder := new(fsm.Token)
	a := s.send("GET", "/v1/holder", "", "Authorization", "Bearer "+gateway, protocol.TokenHeader, shop).wants(200)
	if err := holder.UnmarshalVT([]byte(a.body)); err != nil || holder.Name != "shop" || holder.Role != fsm.Role_CLIENT || holder.Namespace != "shop" || len(holder.Secrets) > 0 {
		t.Errorf("the token is that of %v (%v)", holder, err)
	}
	for _, text := range []string{"", "onced_no_body", operatorSecret} {
		s.send("GET", "/v1/holder", "", "Authorization", "Bearer "+gateway, protocol.TokenHeader, text).wants(204)
	}
	s.node.notReady = errBroken
	s.send("GET", "/v1/holder", "", "Authorization", "Bearer "+gateway, protocol.TokenHeader, "onced_no_body").wantsProblem(503, "unavailable")
}
