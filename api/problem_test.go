package api

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// Package fsm builds these errors itself, because they are stored.
func TestTheRecordedErrorsAreThoseOfTheCatalogue(t *testing.T) {
	s := newService(t, withUnique("email"))
	for _, key := range []string{"first", "second"} {
		s.send("POST", "/create", `{"data":{"email":"a@example.com"}}`, "Idempotency-Key", "create-"+key)
		s.send("POST", "/v1/keys/buy-"+key+"/claim", `{"same":"cart 7","same_then":"refuse"}`)
	}
	s.send("POST", "/v1/keys/unwanted/cancel", "").wants(http.StatusOK)
	s.send("POST", "/create", `{"idempotencyKey":"replace","data":1,"replaces":"0198c0de-0000-7000-8000-000000000001"}`)
	recorded := map[string]*protocol.Problem{"create-second": protocol.DuplicateResource, "replace": protocol.ResourceGone, "buy-second": protocol.SameRequest, "unwanted": protocol.Cancelled}
	for key, want := range recorded {
		record, err := s.node.Lookup(protocol.DefaultNamespace, key)
		if err != nil || record.GetState() != fsm.State_COMPLETED {
			t.Fatalf("%s has the record %v: %v", key, record, err)
		}
		body, err := record.Response.Plain()
		if err != nil {
			t.Fatal(err)
		}
		var got struct {
			Type, Title string
			Status      int
			Retryable   bool
		}
		if err := json.Unmarshal(body, &got); err != nil {
			t.Fatal(err)
		}
		if got.Type != want.Type() || got.Title != want.Title || got.Status != want.Status || got.Retryable != want.Retryable {
			t.Errorf("%s is recorded as %s, but the catalogue has %s", key, body, want.JSON())
		}
		if r := record.Response; int(r.Status) != want.Status || r.Headers[0].Value != protocol.ProblemMedia {
			t.Errorf("%s is recorded with the status %d and the headers %v", key, r.Status, r.Headers)
		}
	}
}

// The library's codes are constants, so they cannot refer to the catalogue.
func TestTheCodesOfTheGoLibraryAreInTheCatalogue(t *testing.T) {
	names, err := filepath.Glob("../client/*.go")
	if err != nil {
		t.Fatal(err)
	}
	var codes [][]string
	for _, name := range names {
		source, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		codes = append(codes, regexp.MustCompile(`(\w+) +Code = "(.*)"`).FindAllStringSubmatch(string(source), -1)...)
	}
	if len(codes) < 20 {
		t.Fatalf("found only %d codes", len(codes))
	}
	for _, code := range codes {
		if !slices.ContainsFunc(protocol.Catalogue, func(p *protocol.Problem) bool { return p.Slug == code[2] }) {
			t.Errorf("client.%s is %q, which is not in the catalogue", code[1], code[2])
		}
	}
}

func TestEveryErrorHasItsMeaningAndRemedy(t *testing.T) {
	twoSentences := regexp.MustCompile(`\. [A-Z].*\.$`)
	for _, p := range protocol.Catalogue {
		if p.Title == "" || p.Status < http.StatusBadRequest || !twoSentences.MatchString(p.Help) {
			t.Errorf("the entry is incomplete: %#v", *p)
		}
	}
}
