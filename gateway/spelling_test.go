package gateway

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/tests/virtual"
)

// spelling is two requests with one key, and the result of the second. The middleware of package
// client must pass the cases in testdata/spellings.json too.
type spelling struct {
	Name         string
	First, Retry struct {
		Headers map[string]string
		Body    string
	}
	Result string // replayed, reused, or run, if it has another caller
}

func spellings(t *testing.T) (all []spelling) {
	t.Helper()
	text, err := os.ReadFile("testdata/spellings.json")
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil || len(all) == 0 {
		t.Fatalf("%d spellings, %v", len(all), err)
	}
	return all
}

func TestTheSameRequestIsRecognisedHoweverItIsSpelt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.RenewedToken = "run" })
		for i, s := range spellings(t) {
			inCase(t, s.Name, func() {
				request := func(headers map[string]string, body string) call {
					c := post("/x", fmt.Sprint("spelling-", i), body)
					for name, value := range headers {
						c.header.Set(name, value)
					}
					return c
				}
				first := g.send(0, request(s.First.Headers, s.First.Body)).wants(200).first()
				switch retry := g.send(0, request(s.Retry.Headers, s.Retry.Body)); s.Result {
				case "replayed":
					retry.wants(200).replay().wantsBody(first.body)
				case "reused":
					retry.wantsProblem(422, "key-reused")
				case "run":
					retry.wants(200).first()
				default:
					t.Errorf("there is no result %q", s.Result)
				}
			})
		}
	})
}

func TestTheDefaultPortOfAHostIsNone(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Default.Namespace = "host" })
		g.send(0, post("/x", "k", "x", "Host", "pay.example")).wants(200).first()
		for _, host := range []string{"pay.example:80", "PAY.example:443", "pay.example:"} {
			g.send(0, post("/x", "k", "x", "Host", host)).wants(200).replay()
		}
		g.send(0, post("/x", "k", "x", "Host", "pay.example:8080")).wants(200).first()
		g.send(0, post("/x", "k", "x", "Host", "[::1]:80")).wants(200).first()
		g.send(0, post("/x", "k", "x", "Host", "[::1]")).wants(200).replay()
	})
}

// TestACallerIsAllThatTheSourcesSay is about platforms that use one token for many accounts.
func TestACallerIsAllThatTheSourcesSay(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Default.Namespace, c.Default.RenewedToken = "optional-header:Stripe-Account, optional-authorization", "run"
			c.Routes = []Route{
				{Path: "/token", Namespace: "authorization"},
				{Path: "/either", Namespace: "optional-authorization,optional-cookie:session"},
				{Path: "/path/{rest:.*}", Namespace: "authorization,path"},
				{Path: "/both", Namespace: "header:X-Tenant,host"},
			}
		})
		seen := map[string]string{}
		for _, headers := range [][]string{
			{"Authorization", "Bearer T"}, {"Stripe-Account", "a"}, {"Authorization", "Bearer T", "Stripe-Account", "a"},
			{"Authorization", "Bearer T", "Stripe-Account", "b"}, {"Authorization", "Bearer Ta"}, {"Authorization", "Bearer T", "Stripe-Account", "ab"},
		} {
			first := g.send(0, post("/x", "k", "x", headers...)).wants(200).first()
			if other, ok := seen[first.body]; ok {
				t.Errorf("%q got the response of %s", headers, other)
			}
			seen[first.body] = fmt.Sprint(headers)
			g.send(0, post("/x", "k", "x", headers...)).wants(200).replay().wantsBody(first.body)
		}
		g.send(0, post("/x", "k", "x", "Authorization", "bearer T", "Stripe-Account", "a")).wants(200).replay()
		g.send(0, post("/x", "k", "x", "Authorization", "Bearer T", "Stripe-Account", "a", "Stripe-Account", "b")).wantsProblem(400, "namespace-required")

		// Without the account, only the token decides about the namespace.
		if rec := g.recordIn("authorization:"+hashOf("Bearer T"), "k"); rec.GetState() != fsm.State_COMPLETED {
			t.Errorf("the record of the token alone is %v", rec)
		}
		g.send(0, post("/either", "e", "x", "Cookie", "session=1; theme=dark")).wants(200).first()
		g.send(0, post("/either", "e", "x", "Cookie", "theme=light; session=1")).wants(200).replay()
		g.send(0, post("/either", "e", "x", "Authorization", "Bearer T", "Cookie", "theme=dark")).wants(200).first()
		g.send(0, post("/either", "e", "x", "Cookie", "theme=dark")).wants(200).first()
		for _, path := range []string{"/path/a", "/path/b"} {
			g.send(0, post(path, "p", "x", "Authorization", "Bearer T")).wants(200).first()
			g.send(0, post(path, "p", "x", "Authorization", "Bearer T")).wants(200).replay()
		}
		g.send(0, post("/both", "b", "x")).wantsProblem(400, "namespace-required")
	})
}

func hashOf(value string) string {
	sum := sha256.Sum256([]byte(value))
	return hex.EncodeToString(sum[:16])
}

func TestAKeyIsTakenFromAnotherHeader(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Default.KeyHeader = "X-Idempotency-Key"
			c.Routes = []Route{
				{Path: "/paypal", Key: config.KeyRequired, KeyHeader: "PayPal-Request-Id"},
				{Path: "/field", KeyField: "id"},
			}
		})
		g.send(0, post("/x", "", "x", "X-Idempotency-Key", "k")).wants(200).first().wantsHeader("Idempotency-Key", "k")
		g.send(0, post("/x", "", "x", "x-idempotency-key", `"k"`)).wants(200).replay()
		// Idempotency-Key still counts, but the configured header takes precedence.
		g.send(0, post("/x", "k", "x")).wants(200).replay()
		g.send(0, post("/x", "other", "x", "X-Idempotency-Key", "k")).wants(200).replay()
		g.send(0, post("/paypal", "k", "x", "PayPal-Request-Id", "p", "X-Idempotency-Key", "other")).wants(200).first()
		hits := g.upstream.wantsHits(2)
		for name, want := range map[string]string{"Idempotency-Key": "p", "Paypal-Request-Id": "p", "X-Idempotency-Key": "other"} {
			if got := hits[1].header.Get(name); got != want {
				t.Errorf("the upstream saw %s %q, want %q", name, got, want)
			}
		}
		if r := g.send(0, post("/paypal", "", "x", "X-Idempotency-Key", "k")).wantsProblem(400, "key-missing"); !strings.Contains(r.body, "PayPal-Request-Id") {
			t.Errorf("it does not name the header: %s", r.body)
		}
		if r := g.send(0, post("/paypal", "", "x", "PayPal-Request-Id", "a b")).wantsProblem(400, "key-invalid"); r.body == "" {
			t.Error("it has no body")
		}
		g.send(0, post("/field", "", `{"id":"m"}`, "Content-Type", "application/json", "X-Idempotency-Key", "k")).wants(200).first().wantsHeader("Idempotency-Key", "m")
		lower := post("/x", "", "x", "X-Idempotency-Key", "k")
		lower.method = "post"
		g.send(0, lower).wantsProblem(400, "bad-request")
	})
}

// before claims a key like a node below fsm.SpellingLevel, and returns the fence.
func (g *rig) before(c call) (place fsm.Key, fence uint64) {
	g.t.Helper()
	r := httptest.NewRequest(c.method, c.path, nil)
	r.Header, r.Host = c.header, "pay.example"
	router := g.gateways[0].router
	id, err := router.Identify(identity.Request{Match: router.Match(r)})
	if err != nil {
		g.t.Fatal(err)
	}
	place = fsm.Key{Namespace: cmp.Or(id.Former().Namespace, id.Namespace), Key: c.header.Get("Idempotency-Key")}
	of010 := id.OtherFingerprints([]byte(c.body), id.Fingerprint([]byte(c.body)))[0].Sum
	o, err := g.nodes[0].Begin(g.t.Context(), &fsm.Command{
		Kind: fsm.Kind_CLAIM, Namespace: place.Namespace, Key: place.Key, Surface: fsm.Surface_SURFACE_GATEWAY, Level: fsm.SpellingLevel,
		Fingerprint: of010, Lease: 60_000, Ttl: 60_000, OnLapse: fsm.OnLapse_BLOCK,
	}, 0)
	if err != nil || o.Code != fsm.Code_GRANTED {
		g.t.Fatalf("claim as before: %v, %v", o, err)
	}
	return place, o.Record.Fence
}

func (g *rig) complete(place fsm.Key, fence uint64, body string) {
	g.t.Helper()
	o, err := g.nodes[0].Propose(g.t.Context(), &fsm.Command{
		Kind: fsm.Kind_COMPLETE, Namespace: place.Namespace, Key: place.Key, Fence: fence, Response: fsm.NewResponse(200, nil, []byte(body)),
	})
	if err != nil || o.Code != fsm.Code_OK {
		g.t.Fatalf("complete: %v, %v", o, err)
	}
}

func TestWhatWasClaimedBelowTheLevelIsKnown(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 2, nil)
		upload := spellings(t)[10].First
		for name, c := range map[string]call{
			"usual":      post("/x", "usual", "x", "Authorization", "Bearer T"),
			"lower-case": post("/x", "lower-case", "x", "Authorization", "bearer T"),
			"upload":     post("/x", "upload", upload.Body, "Content-Type", upload.Headers["Content-Type"], "Authorization", "bearer  T"),
		} {
			for kind, body := range map[string]string{"small": "done", "large": strings.Repeat("done", 5000)} {
				inCase(t, name+" "+kind, func() {
					c := c
					c.header = c.header.Clone()
					c.header.Set("Idempotency-Key", name+kind)
					place, fence := g.before(c)
					g.send(0, c).wantsProblem(409, "in-progress")
					g.send(1, c).wantsProblem(409, "in-progress")
					other := c
					other.body += "."
					g.send(0, other).wantsProblem(422, "key-reused")
					c.header.Set("Prefer", "wait=30")
					waiting := make(chan *reply, 1)
					go func() { waiting <- g.send(0, c) }()
					g.awaitWaiter()
					g.complete(place, fence, body)
					(<-waiting).wants(200).replay().wantsBody(body)
					g.send(0, c).wants(200).replay().wantsBody(body)
					g.send(1, c).wants(200).replay().wantsBody(body)
				})
			}
		}
		g.upstream.wantsHits(0)
	})
}
