package gateway_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/hex"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/internal/tests/virtual"
)

// identities is a table that release 0.5.0 wrote: how its gateway names each request in the cluster.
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
	Expired                                  bool     `json:",omitempty"`
	OtherSubjects                            []string `json:",omitempty"`
}

// notebook notes the commands of a gateway. It says that every key is in use by another request, so
// the gateway tries all that it knows.
type notebook struct {
	gateway.Cluster
	row *identityRow
}

func (n *notebook) Meta() *fsm.Meta { return new(fsm.Meta) }

func (n *notebook) Now() int64 { return 0 }

func (n *notebook) Propose(context.Context, *fsm.Command) (*fsm.Outcome, error) {
	return &fsm.Outcome{Code: fsm.Code_NOT_FOUND}, nil // no guest has used the key
}

func (n *notebook) Begin(_ context.Context, c *fsm.Command, _ time.Duration) (*fsm.Outcome, error) {
	text := hex.EncodeToString
	if first := &n.row.Claim; first.Key != "" {
		n.row.Tried = append(n.row.Tried, c.FormerNamespace+" "+text(c.Fingerprint[:8]))
	} else {
		*first = claimed{
			Route: c.Origin.GetRoute(), Key: c.Key, Namespace: c.Namespace, FormerNamespace: c.FormerNamespace,
			Fingerprint: text(c.Fingerprint), FormerFingerprint: text(c.FormerFingerprint), Purchase: text(c.Same.GetPurchase()),
			Subject: text(c.Subject.GetId()), Expired: c.Subject.GetExpired(),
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

// finds reports whether a request that causes these commands finds each record that the release found for it.
// It may check more subjects, store another of them, and other fingerprints for a webhook's event.
// A plain key may be refused instead, as it then does not run again either.
func (got identityRow) finds(was identityRow) bool {
	if strings.Contains(got.response, "use a random key") {
		return identity.Key{Stored: was.Claim.Key, Sent: was.Claim.Key}.IsPlain()
	}
	if was.isWebhook && was.Claim.Status == http.StatusBadRequest && got.Claim.Key == rules.HashedKey("order 7") {
		return true // the release refused this id
	}
	forgotten := slices.ContainsFunc(was.Tried, func(place string) bool { return !slices.Contains(got.Tried, place) })
	if was.isWebhook {
		got.Claim.FormerFingerprint = was.Claim.FormerFingerprint
		if old := was.Claim.Fingerprint; old != "" && slices.Contains(got.Tried, was.Claim.FormerNamespace+" "+old[:16]) {
			got.Claim.Fingerprint = old
		}
	}
	if got.Claim.Subject == was.Claim.Subject && got.Claim.Expired != was.Claim.Expired {
		return false
	}
	checked := append([]string{got.Claim.Subject, ""}, got.Claim.OtherSubjects...)
	for _, id := range append([]string{was.Claim.Subject}, was.Claim.OtherSubjects...) {
		forgotten = forgotten || !slices.Contains(checked, id)
	}
	got.Claim.Subject, got.Claim.Expired, got.Claim.OtherSubjects = was.Claim.Subject, was.Claim.Expired, was.Claim.OtherSubjects
	return !forgotten && reflect.DeepEqual(got.Claim, was.Claim)
}

func TestRequestsKeepTheIdentityThatRelease050GaveThem(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		file, err := os.Open("testdata/released/identities-0.5.0.json.gz")
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		var table identities
		text, err := gzip.NewReader(file)
		if err == nil {
			err = json.NewDecoder(text).Decode(&table)
		}
		if err != nil {
			t.Fatal(err)
		}
		rows, wrong := 0, 0
		table.eachRow(t, func(row *identityRow, send func() identityRow) {
			rows++
			if got := send(); !got.finds(*row) {
				t.Errorf("%s %s %v %q\ngot  %+v, then %q\nwant %+v, then %q", row.Method, row.Target, row.Header, row.Body, got.Claim, got.Tried, row.Claim, row.Tried)
				if wrong++; wrong == 5 {
					t.FailNow()
				}
			}
		})
		if rows != 4800 {
			t.Errorf("the table has %d rows", rows)
		}
	})
}
