package gateway_test

import (
	"compress/gzip"
	"encoding/json"
	"net/http"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/released"
	"github.com/onced/onced/internal/tests/virtual"
)

// finds reports whether a request that causes these commands finds each record that the release found for it.
// It may check more subjects, store another of them, and other fingerprints for a webhook's event.
// A request without Authorization may be refused instead, as it then does not run again either.
func (got identityRow) finds(was identityRow) bool {
	if strings.Contains(got.response, "send the header Authorization") {
		return was.Header.Get("Authorization") == ""
	}
	if was.Claim.Status == http.StatusBadRequest && was.hasBasicPasswordAndCookie() && got.Claim.Key != "" {
		return true // the release took no short key from such a request, so it stored none
	}
	if was.isWebhook && was.Claim.Status == http.StatusBadRequest && got.Claim.Key == protocol.HashedKey("order 7") {
		return true // the release refused this id
	}
	// The releases sorted the values of a repeated parameter. The gateway tries such a fingerprint only if the
	// record has it, so of those that the release tried, only the stored one can show here.
	wasSorted := strings.HasSuffix(was.Target, repeatedParameter)
	forgotten := !wasSorted && slices.ContainsFunc(was.Tried, func(place string) bool { return !slices.Contains(got.Tried, place) })
	if was.isWebhook || wasSorted {
		got.Claim.FormerFingerprint = was.Claim.FormerFingerprint
		if old := was.Claim.Fingerprint; old != "" && slices.Contains(got.Tried, was.Claim.FormerNamespace+" "+old[:16]) {
			got.Claim.Fingerprint = old
		}
	}
	checked := append([]string{got.Claim.Subject, ""}, got.Claim.OtherSubjects...)
	for _, id := range append([]string{was.Claim.Subject}, was.Claim.OtherSubjects...) {
		forgotten = forgotten || !slices.Contains(checked, id)
	}
	got.Claim.Subject, got.Claim.OtherSubjects = was.Claim.Subject, was.Claim.OtherSubjects
	return !forgotten && reflect.DeepEqual(got.Claim, was.Claim)
}

func (row identityRow) hasBasicPasswordAndCookie() bool {
	return strings.HasPrefix(row.Header.Get("Authorization"), "Basic ") && row.Header.Get("Cookie") != ""
}

// identityTables has the number of rows that each release's table has.
var identityTables = map[string]int{"0.5.0": 4800, "0.18.0": 2400, "0.19.0": 2400}

func TestRequestsKeepTheIdentityThatAReleaseGaveThem(t *testing.T) {
	t.Parallel()
	if last := released.Last().Version; identityTables[last] == 0 {
		t.Errorf("%s has no table: TestWriteIdentities makes one", last)
	}
	for version, want := range identityTables {
		virtual.Run(t, version, func(t *testing.T) {
			rows, wrong := 0, 0
			readIdentities(t, version).eachRow(t, func(row *identityRow, send func() identityRow) {
				rows++
				if got := send(); !got.finds(*row) {
					t.Errorf("%s %s %v %q\ngot  %+v, then %q\nwant %+v, then %q", row.Method, row.Target, row.Header, row.Body, got.Claim, got.Tried, row.Claim, row.Tried)
					if wrong++; wrong == 5 {
						t.FailNow()
					}
				}
			})
			if rows != want {
				t.Errorf("the table has %d rows, want %d", rows, want)
			}
		})
	}
}

func readIdentities(t *testing.T, version string) (table identities) {
	file, err := os.Open(identitiesFile(version))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	text, err := gzip.NewReader(file)
	if err == nil {
		err = json.NewDecoder(text).Decode(&table)
	}
	if err != nil {
		t.Fatal(err)
	}
	return table
}
