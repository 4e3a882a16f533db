package api

import (
	"crypto/rand"
	"net/url"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// store creates a resource under a new key, and returns its id.
func (s *service) store(query, data string) string {
	s.t.Helper()
	return s.send("POST", "/create"+query, `{"data":`+data+`}`, "Idempotency-Key", rand.Text()).wants(201).json()["id"].(string)
}

// wantsFound checks which resource has a unique value. "" means none.
func (s *service) wantsFound(field, value, want string) {
	s.t.Helper()
	page := s.send("GET", "/resources?"+url.Values{"unique": {field}, "value": {value}}.Encode(), "").wants(200).json()
	got := ""
	for _, item := range page["resources"].([]any) {
		got += item.(map[string]any)["id"].(string)
	}
	if got != want || page["next"] != nil {
		s.t.Errorf("%s=%q finds %v, want %q", field, value, page, want)
	}
}

func (a *response) wantsDetail(status int, slug string, parts ...string) {
	a.t.Helper()
	detail := a.wantsProblem(status, slug)["detail"].(string)
	for _, part := range parts {
		if !strings.Contains(detail, part) {
			a.t.Errorf("%q lacks %q", detail, part)
		}
	}
}

func TestAResourceIsFoundByItsUniqueValue(t *testing.T) {
	s := newService(t, withUnique("v", "cards.0.id"))
	for stored, sought := range map[string]string{
		`"ann+shop@example.com"`: "ann+shop@example.com", `"\u00e9\/\"<&\u2028\n"`: "é/\"<&\u2028\n", `""`: "",
		`7`: "7", `1.50`: "1.50", `-2e3`: "-2000", `9007199254740993`: "9007199254740993", `true`: "true",
	} {
		s.wantsFound("v", sought, "")
		s.wantsFound("v", sought, s.store("", `{"v":`+stored+`}`))
	}
	s.store("?namespace=shop", `{"v":"elsewhere"}`)
	for _, near := range []string{"Ann+shop@example.com", "ann shop@example.com", "07", "7\n", "9007199254740992", "1e999", "True", "null", "elsewhere"} {
		s.wantsFound("v", near, "")
	}
	s.wantsFound("cards.0.id", "c", s.store("", `{"cards":[{"id":"c"}]}`))

	number, text := s.store("", `{"v":42}`), s.store("", `{"v":"42"}`)
	for _, id := range []string{text, number} {
		s.wantsFound("v", "42", id)
		s.send("DELETE", "/resources/"+id, "").wants(204)
	}
	s.wantsFound("v", "42", "")
}

func TestAnIndexEntryCountsOnlyIfItsResourceHasTheValue(t *testing.T) {
	const data = `{"v":1.000000000000000001,"w":2}`
	old := newNodeAt(t, fsm.PaymentLevel)
	rounded, _ := old.UniqueFields().ValuesOf([]byte(`{"v":1,"w":2}`), []string{"v", "w"}, 2) // as release 0.1.0 stored them
	old.apply(&fsm.Command{
		Kind: fsm.Kind_CREATE, Namespace: protocol.DefaultNamespace, Key: "k", Surface: fsm.Surface_SURFACE_CREATE, Ttl: 1000, ResourceId: "old",
		Uniques: rounded, Response: fsm.NewResponse(201, nil, []byte(`{"id":"old","data":`+data+`}`)),
	})
	s := newService(t, func(c *Config) { c.Cluster = old }, withUnique("email")) // v and w are only in the index
	s.wantsFound("v", "1", "")
	s.wantsFound("w", "2", "old")
	s.send("GET", "/resources?unique=phone&value=1", "").wantsDetail(400, "bad-request", "phone", "fields: email")
	s.send("GET", "/resources?email=a", "").wantsDetail(400, "bad-request", "?unique=FIELD")

	old.apply(&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.DeleteLevel})
	old.apply(&fsm.Command{Kind: fsm.Kind_DELETE_RESOURCE, Namespace: protocol.DefaultNamespace, ResourceId: "old"}) // leaves the entry
	s.wantsFound("w", "2", "")
}

func TestAWrongFindIsNeverAList(t *testing.T) {
	s := newService(t, withUnique("email"))
	for query, blamed := range map[string]string{
		"unique=email": "value:", "value=a": "unique:", "unique=&value=": "unique:", "unique=Email&value=a": "fields: email",
		"unique=email&value=%FF": "UTF-8", "unique=email&value=a&after=x": "after:", "unique=email&value=a&all_namespaces=true": "all_namespaces:",
	} {
		s.send("GET", "/resources?"+query, "").wantsDetail(400, "bad-request", blamed)
	}
	newService(t).send("GET", "/resources?unique=email&value=a", "").wantsDetail(400, "bad-request", "onced unique add")
}
