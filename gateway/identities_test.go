package gateway_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/tests/virtual"
)

// identities is a table that a release wrote: how its gateway names each request in the cluster.
// If one of these values changed, a retry across the upgrade would run again.
type identities []struct {
	Service string
	Default gateway.Settings
	Routes  []gateway.Route
	Rows    []identityRow
}

type identityRow struct {
	Method, Target string
	Header         http.Header
	Body           []byte
	Claim          claimed
	// Tried has the former namespace and the fingerprint of each further claim, if the key is in use.
	Tried []string

	isWebhook bool
	response  string // to a request that causes no claim
}

// claimed is the first command that a request causes. Without one, it has only the client's status.
type claimed struct {
	Status                                   int      `json:",omitempty"`
	Route, Key, Namespace, FormerNamespace   string   `json:",omitempty"`
	Fingerprint, FormerFingerprint, Purchase string   `json:",omitempty"`
	Subject                                  string   `json:",omitempty"`
	OtherSubjects                            []string `json:",omitempty"`
}

// notebook notes the commands of a gateway. It says that every key is in use by another request, so
// the gateway tries all that it knows.
type notebook struct {
	gateway.Cluster
	row    *identityRow
	stored []byte // the fingerprint that the table has for the request
}

func (n *notebook) Meta() *fsm.Meta { return &fsm.Meta{FeatureLevel: fsm.FeatureLevel} }

func (n *notebook) Now() int64 { return 0 }

func (n *notebook) Propose(context.Context, *fsm.Command) (*fsm.Outcome, error) {
	return &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{Fingerprint: n.stored}}, nil
}

func (n *notebook) Begin(_ context.Context, c *fsm.Command, _ time.Duration) (*fsm.Outcome, error) {
	text := hex.EncodeToString
	if first := &n.row.Claim; first.Key != "" {
		n.row.Tried = append(n.row.Tried, c.FormerNamespace+" "+text(c.Fingerprint[:8]))
	} else {
		*first = claimed{
			Route: c.Origin.GetRoute(), Key: c.Key, Namespace: c.Namespace, FormerNamespace: c.FormerNamespace,
			Fingerprint: text(c.Fingerprint), FormerFingerprint: text(c.FormerFingerprint), Purchase: text(c.Same.GetPurchase()),
			Subject: text(c.Subject.GetId()),
		}
		for _, id := range c.OtherSubjects {
			first.OtherSubjects = append(first.OtherSubjects, text(id))
		}
	}
	if c.Kind == fsm.Kind_CANCEL {
		return &fsm.Outcome{Code: fsm.Code_IN_FLIGHT, Record: &fsm.Record{}}, io.ErrUnexpectedEOF
	}
	return &fsm.Outcome{Code: fsm.Code_KEY_REUSED, Former: c.FormerNamespace != ""}, nil
}

// eachRow calls visit with each row, and with a function that sends its request.
func (table identities) eachRow(t *testing.T, visit func(row *identityRow, send func() identityRow)) {
	service := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"sub":"ann","id":7,"org":{"id":"acme"}}`)
	}))
	at, _ := url.Parse(service.URL)
	for _, c := range table {
		notes := &notebook{row: new(identityRow)}
		g, err := gateway.New(gateway.Config{Cluster: notes, Upstreams: []*url.URL{at}, Service: c.Service, Default: c.Default, Routes: c.Routes, Dial: virtual.DialContext, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(g.Close)
		router := identity.NewRouter(c.Service, c.Routes, c.Default.WithDefaults(config.Defaults))
		for i, row := range c.Rows {
			sent := httptest.NewRequest(row.Method, row.Target, nil)
			sent.Header = row.Header
			route := router.Match(sent).Route
			c.Rows[i].isWebhook = route != nil && route.Preset == config.PresetWebhook
			visit(&c.Rows[i], func() identityRow {
				var got identityRow
				notes.row = &got
				notes.stored, _ = hex.DecodeString(row.Claim.Fingerprint)
				r, w := httptest.NewRequest(row.Method, row.Target, bytes.NewReader(row.Body)), deadlineRecorder{httptest.NewRecorder()}
				r.Header = row.Header.Clone()
				if g.ServeHTTP(w, r); got.Claim.Key == "" {
					got.Claim.Status, got.response = w.Code, w.Body.String()
				}
				return got
			})
		}
	}
}

type deadlineRecorder struct{ *httptest.ResponseRecorder }

func (deadlineRecorder) SetWriteDeadline(time.Time) error { return nil }

const repeatedParameter = "?b=2&b=1"

// randomIdentities returns random configurations, each with 20 random requests that are not sent yet.
func randomIdentities() identities {
	random := rand.New(rand.NewPCG(18, 0))
	one := func(of ...string) string { return of[random.IntN(len(of))] }
	list := func(of ...[]string) []string { return of[random.IntN(len(of))] }
	settings := func() (s gateway.Settings) {
		s.Preset = one("", "", "", "", "payment", "payment", "payment", "webhook", "acp", "ucp")
		s.Namespace = one("", "", "", "", "", "", "", "shared", "host", "authorization,path", "header:X-Tenant", "authorization,optional-header:X-Account",
			"optional-cookie:session,optional-authorization", "method,path,query", "header:Authorization")
		if random.IntN(3) == 0 {
			s.CallerURL, s.Namespace = "/me", one("", "", "caller,host", "caller,path", "caller,optional-header:X-Tenant")
			s.CallerID = list(nil, nil, []string{"id"}, []string{"org.id", "id"})
			s.CallerHeaders = list(nil, nil, nil, []string{"Authorization"}, []string{"X-Api-Key", "Authorization"})
		}
		if s.KeyField = one("", "", "", "", "id"); s.KeyField == "" {
			s.KeyHeader = one("", "", "", "X-Key")
		}
		s.Ignore = list(nil, nil, nil, []string{"sent_at"}, []string{"items.*.trace", "sent_at"}, []string{"items.0"})
		s.Same = list(nil, nil, []string{"order"}, []string{"order", "items.*.sku", "query:dry_run"}, []string{"query:b"})
		s.Errors, s.RenewedToken = one("", "", "", "", "", "", "acp"), one("", "", "", "", "", "run")
		if random.IntN(4) == 0 {
			s.Canonical = new(random.IntN(3) > 0)
		}
		if random.IntN(4) == 0 {
			s.Cancel = new(true)
		}
		return s
	}
	jwt := func(claims string) string {
		return "e30." + base64.RawURLEncoding.EncodeToString([]byte(claims)) + ".c2ln"
	}
	request := func() identityRow {
		key := one("order-7", "0b0e6b1c-7a52-4c1e-9a0e-3f6f0c1d2e3f", "0b0e6b1c-7a52-4c1e-9a0e-3f6f0c1d2e3f", "exactly-twenty-chars", "nineteen-characters")
		path := one("/charges", "/charges", "/charges", "/charges", "/charges/", "/Charges", "//charges", "/%63harges", "/charges;v=1", "/charges.json",
			"/orders/aB/pay", "/orders/aB/pay", "/ORDERS/aB/pay/", "/api/refunds", "/api/refunds/", "/other")
		row := identityRow{Method: one("POST", "POST", "POST", "POST", "POST", "POST", "PATCH", "PUT"), Header: http.Header{},
			Target: "http://" + one("shop.example", "shop.example", "SHOP.example:443", "shop.example:8080") + path + one("", "", "?b=2&a=1", "?dry_run", repeatedParameter)}
		set := func(name string, values ...string) {
			if value := one(values...); value != "" {
				row.Header.Set(name, value)
			}
		}
		set("Idempotency-Key", key, key, key, key, key, `"`+key+`"`, key, key, key, "order 7")
		set("X-Key", "", "other-"+key)
		set("Authorization", "", "Bearer t", "bearer  t", "Basic dHJhZGU6b3Blbg==", "Bearer "+jwt(`{"iss":"https://id.example","sub":"ann","exp":32503680000}`),
			"bearer "+jwt(`{"sub":"ann","exp":1}`), "DPoP "+jwt(`{"sub":7}`), "Bearer "+jwt(`{"iss":"https://id.example","sub":"app"}`), "Bearer "+jwt(`{}`))
		set("Cookie", "", "", "", "session=s; theme=dark")
		set("X-Tenant", "", "one", "one")
		set("X-Account", "", "", "", "acme")
		set("X-Api-Key", "", "", "", "sk")
		set("UCP-Agent", "", "agent", "agent", "agent")
		bodies := [][2]string{
			{"application/json", `{"id":"` + key + `","order":7}`},
			{"application/json; charset=UTF-8", ` {"order": 7.0, "sent_at": 1, "pending_webhooks": 2, "items": [{"sku": "\u0041", "trace": 1}, {"sku": "b"}], "id": "` + key + `"}`},
			{"application/vnd.shop+json", `{"id":12345678901234567890123,"order":{"b":1e2,"a":9007199254740993,"é":"\ud83d\ude00"},"items":[]}`},
			{"application/json", "\xef\xbb\xbf" + `{"order":"7","id":"` + key + `","note":"` + "\xff" + `"}`},
			{"application/json", `{"id":"` + key + `","order":1,"order":2}`},
			{"application/json", `{"id":`},
			{"text/plain", `{"order":7, "id":"` + key + `"}`},
			{"application/x-www-form-urlencoded", "order=7&items[0][sku]=a&id=" + key},
			{"application/x-www-form-urlencoded", `{"order":7, "id":"` + key + `"}`},
			{"multipart/form-data; boundary=b", "--b\r\nContent-Disposition: form-data; name=\"order\"\r\n\r\n7\r\n--b--\r\n"},
			{"", ""},
		}
		body := bodies[random.IntN(len(bodies))]
		set("Content-Type", body[0])
		row.Body = []byte(body[1])
		if random.IntN(10) == 0 {
			row.Method, row.Target, row.Body = "POST", "http://shop.example/.well-known/onced/cancel", []byte(`{"method":"POST","path":"`+path+`"}`)
		}
		return row
	}
	table := make(identities, 120)
	for i := range table {
		c := &table[i]
		c.Service, c.Default = one("", "shop"), config.Defaults
		c.Default.Namespace = one("authorization", "authorization", "authorization", "optional-authorization,path", "shared")
		c.Default.Ignore = list(nil, nil, nil, []string{"sent_at"})
		for _, path := range []string{"/charges", "/orders/{id}/pay", "/api/refunds", "/api/{rest:.*}"} {
			for range 100 {
				r := gateway.Route{Path: path, Settings: settings()}
				if r.Validate(c.Default).Err() == nil {
					c.Routes = append(c.Routes, r)
					break
				}
			}
		}
		for range 20 {
			c.Rows = append(c.Rows, request())
		}
	}
	return table
}

var identitiesOf = flag.String("identities", "", "the version under which TestWriteIdentities saves the identities that these sources give")

// TestWriteIdentities makes a table for released_test.go. Run it in the sources of a release:
//
//	go test ./gateway -run TestWriteIdentities -identities VERSION
func TestWriteIdentities(t *testing.T) {
	if *identitiesOf == "" {
		t.Skip("it only runs with -identities")
	}
	virtual.Test(t, func(t *testing.T) {
		table := randomIdentities()
		table.eachRow(t, func(row *identityRow, send func() identityRow) {
			got := send()
			row.Claim, row.Tried = got.Claim, slices.Compact(got.Tried)
		})
		file, err := os.Create(identitiesFile(*identitiesOf))
		if err != nil {
			t.Fatal(err)
		}
		packed, _ := gzip.NewWriterLevel(file, gzip.BestCompression)
		if err := errors.Join(json.NewEncoder(packed).Encode(table), packed.Close(), file.Close()); err != nil {
			t.Fatal(err)
		}
	})
}

func identitiesFile(version string) string {
	return "testdata/released/identities-" + version + ".json.gz"
}
