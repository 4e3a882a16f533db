package api

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
)

func TestAReplaceIsPartOfWhatARetryMustMatch(t *testing.T) {
	large := `"` + strings.Repeat("x", 200<<10) + `"`
	for _, rest := range []string{`"data":1`, `"data":1,"fingerprint":"f"`, `"data":` + large} {
		s := newService(t)
		old, other := s.store("", "0"), s.store("", "0")
		replace := func(id string) *response {
			return s.send("POST", "/create", `{"idempotencyKey":"k","replaces":`+id+`,`+rest+`}`)
		}
		first := replace(`"` + old + `"`).wants(201)
		if again := replace(`"`+strings.ToUpper(old)+`"`).wants(201).wantsHeader("Idempotent-Replayed", "true"); again.body != first.body {
			t.Errorf("the retry gets %.80s", again.body)
		}
		replace(`"`+other+`"`).wantsProblem(422, "key-reused")
		replace("null").wantsProblem(422, "key-reused")
		s.send("GET", "/resources/"+old, "").wants(404)
		s.send("GET", "/resources/"+other, "").wants(200)
	}
}

func TestEqualLargeResourcesAreReplayedWithTheirOwnIDs(t *testing.T) {
	s := newService(t)
	for _, key := range []string{"a", "b", "a", "b"} {
		got := s.send("POST", "/create", `{"data":"`+strings.Repeat("x", 200<<10)+`"}`, "Idempotency-Key", key).wants(201)
		if id := got.json()["id"].(string); got.header.Get("Location") != "/resources/"+id {
			t.Errorf("%s gets the id %s at %s", key, id, got.header.Get("Location"))
		}
	}
}

func TestAReplaceThatFailsChangesNothing(t *testing.T) {
	s := newService(t, withUnique("email"), func(c *Config) { c.AccessLog = true })
	ann, bob := s.store("", `{"email":"ann"}`), s.store("", `{"email":"bob"}`)
	replace := func(key, id, query string) *response {
		return s.send("POST", "/create"+query, `{"data":{"email":"bob"},"replaces":"`+id+`"}`, "Idempotency-Key", key)
	}
	replace("taken", ann, "").wantsProblem(409, "duplicate-resource")
	for _, replayed := range []string{"", "true"} {
		if p := replace("elsewhere", bob, "?namespace=other").wantsHeader("Idempotent-Replayed", replayed).wantsProblem(409, "resource-gone"); p["resource_id"] != bob {
			t.Errorf("got %v", p)
		}
	}
	s.wantsFound("email", "ann", ann)
	s.wantsFound("email", "bob", bob)
	replace("own", bob, "").wants(201)
	metrics := s.send("GET", "/metrics", "").body
	for _, outcome := range []string{"replaced", "resource-gone", "duplicate-resource"} {
		if want := fmt.Sprintf("onced_replaces_total{outcome=%q} 1", outcome); !strings.Contains(metrics, want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
	if log := s.log.String(); !strings.Contains(log, "outcome=resource-gone") || !strings.Contains(log, "replaces=true") || strings.Contains(log, bob) || strings.Contains(log, ann) {
		t.Errorf("the access log is %s", log)
	}
}

func TestAResourceExpiresWithoutASweep(t *testing.T) {
	s := newService(t, withUnique("seat"))
	hold := func(key, lasts string) *response {
		return s.send("POST", "/create", `{"data":{"seat":7},"expires_in":"`+lasts+`"}`, "Idempotency-Key", key)
	}
	const end = "2023-11-14T22:23:20.000Z"
	first := hold("ann", "10m").wants(201).wantsHeader("Onced-Expires-At", end)
	path := first.header.Get("Location")
	s.node.advance(10*time.Minute - time.Millisecond)
	hold("bob", "10m").wants(409)
	s.send("GET", path, "").wants(200).wantsHeader("Onced-Expires-At", end)
	for _, query := range []string{"", "?unique=seat&value=7", "?all_namespaces=true"} {
		if got := s.send("GET", "/resources"+query, "").body; !strings.Contains(got, `"data":{"seat":7},"expires_at":"`+end+`"`) {
			t.Errorf("%s gets %s", query, got)
		}
	}
	s.node.advance(time.Millisecond)
	s.send("GET", path, "").wants(404)
	s.wantsFound("seat", "7", "")
	hold("cy", "10m").wants(201)
	if again := hold("ann", "1h").wants(201).wantsHeader("Onced-Expires-At", end); again.body != first.body {
		t.Errorf("the retry gets %s", again.body)
	}
}

func TestAnEraseWorksAfterEveryEndAndAtEveryRepeat(t *testing.T) {
	for name, end := range map[string]func(s *service, id string){
		"none":    func(*service, string) {},
		"delete":  func(s *service, id string) { s.send("DELETE", "/resources/"+id, "").wants(204) },
		"replace": func(s *service, id string) { s.store("", `1,"replaces":"`+id+`"`) },
		"expiry":  func(s *service, _ string) { s.node.advance(time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newService(t)
			create := func() *response {
				return s.send("POST", "/create", `{"idempotencyKey":"k","data":"secret","expires_in":"1h"}`)
			}
			id := create().wants(201).json()["id"].(string)
			end(s, id)
			s.send("DELETE", "/resources/"+id+"?erase=true&namespace=other", "").wantsDetail(400, "bad-request", `"default"`)
			s.send("DELETE", "/resources/"+id+"?erase=true", "").wants(204)
			create().wants(410)
			if got := s.send("GET", "/v1/keys/k", "").wants(200).body; strings.Contains(got, "secret") {
				t.Errorf("the key has %s", got)
			}
			s.node.advance(1000 * time.Hour)
			s.node.apply(&fsm.Command{Kind: fsm.Kind_EXPIRE, Limit: 100})
			s.send("DELETE", "/resources/"+id+"?erase=true", "").wants(204)
			s.send("DELETE", "/resources/"+id+"?erase=true&namespace=other", "").wants(404)
		})
	}
}

func TestABadReplaceOrExpiryStoresNothing(t *testing.T) {
	s := newService(t)
	for field, values := range map[string][]string{
		"replaces":   {`""`, `"undefined"`, `7`, `"/resources/0198c0de-0000-7000-8000-000000000001"`, `{}`},
		"expires_in": {`""`, `"0s"`, `"-1m"`, `"999ms"`, `"3651d"`, `600`, `"600"`, `null`},
	} {
		for _, value := range values {
			s.send("POST", "/create", fmt.Sprintf(`{"idempotencyKey":"k","data":1,%q:%s}`, field, value)).wantsDetail(400, "bad-request", field+": got ")
		}
	}
	if meta := s.node.Meta(); meta.Completed+meta.Resources > 0 {
		t.Errorf("got %v", meta)
	}
}

func TestAnExpressionIsEnforcedAndSearched(t *testing.T) {
	s := newService(t, withUnique("lower(trim(email))", "event+seat", "t.a+t.b"))
	s.send("POST", "/v1/unique", `{"field":"x+y","force":true}`).wants(202)
	s.send("POST", "/v1/unique", `{"field":"x+y"}`).wantsDetail(409, "conflict", "literal path")
	s.send("POST", "/v1/unique", `{"field":"event+seat","force":true}`).wantsDetail(409, "conflict", "as an expression")
	ann, seat, literal := s.store("", `{"email":"Ann@x "}`), s.store("", `{"event":"gala","seat":7}`), s.store("", `{"x+y":1,"x":1,"y":1}`)
	for _, free := range []string{`{"event":"gala"}`, `{"event":"gala","seat":null}`, `{"event":"gal","seat":"a7"}`, `{"event":"gala","seat":"7 "}`, `{"x":1,"y":1}`} {
		s.store("", free)
	}
	for data, field := range map[string]string{`{"email":" aNN@X"}`: "lower(trim(email))", `{"seat":7.0,"event":"gala"}`: "event+seat", `{"x+y":1}`: "x+y"} {
		if p := s.send("POST", "/create", `{"data":`+data+`}`, "Idempotency-Key", field).wantsProblem(409, "duplicate-resource"); p["field"] != field {
			t.Errorf("%s gets %v", data, p)
		}
	}
	s.wantsFound("lower(trim(email))", " ANN@x", ann)
	s.wantsFound("x+y", "1", literal)
	for _, field := range []string{"event%2Bseat", "event+seat"} {
		if got := s.send("GET", "/resources?unique="+field+"&value=gala&value=7", "").wants(200).body; !strings.Contains(got, seat) {
			t.Errorf("%s finds %s", field, got)
		}
	}
	s.send("GET", "/resources?unique=event+seat&value=gala", "").wantsDetail(400, "bad-request", "send 2")
	s.send("POST", "/create", `{"idempotencyKey":"k","data":{"t":[{"a":1,"b":2},{"a":3,"b":4}]}}`).wantsDetail(400, "bad-request", "t.a+t.b", "only one of them")
}
