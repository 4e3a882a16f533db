package api

import (
	"net/url"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
)

func TestAnIDMeansTheSameInEachSpelling(t *testing.T) {
	s := newService(t)
	for _, spell := range []func(string) string{strings.ToUpper, strings.NewReplacer("-", "").Replace} {
		id := s.store("", "1")
		s.send("GET", "/resources/"+spell(id), "").wants(200)
		if page := s.send("GET", "/resources?after="+spell(id), "").wants(200).body; page != `{"resources":[]}` {
			t.Errorf("after %s comes %s", spell(id), page)
		}
		s.send("DELETE", "/resources/"+spell(id), "").wants(204)
		s.send("GET", "/resources/"+id, "").wants(404)
	}
}

func TestADeleteByTheKeyIsRefusedWhileItsResourceIsStored(t *testing.T) {
	s := newService(t)
	create := func(key string) string {
		return s.send("POST", "/create", `{"data":1}`, "Idempotency-Key", key).wants(201).json()["id"].(string)
	}
	var id string
	for _, key := range []string{"signup-1", "6F1C0B52-3A57-4C0E-9B1D-3F5A8E20C4D7", "user/1"} {
		id = create(key)
		path := "/resources/" + url.PathEscape(key)
		if p := s.send("DELETE", path, "").wantsProblem(400, "bad-request"); p["resource_id"] != id || !strings.Contains(p["detail"].(string), id) {
			t.Errorf("%v does not name %s", p, id)
		}
		s.send("GET", "/resources/"+id, "").wants(200)
		s.send("DELETE", "/resources/"+id, "").wants(204)
		s.send("DELETE", path+"?erase=true", "").wantsDetail(400, "bad-request", id)
	}
	successor := create(id) // its key is the id of a deleted resource, whose delete is then repeated
	s.send("DELETE", "/resources/"+id, "").wants(204)
	s.send("GET", "/resources/"+successor, "").wants(200)
}

func TestAnOperatorDeletesATenantsResourceByItsNamespace(t *testing.T) {
	s := newService(t)
	s.store("?namespace=bank", "1")
	path := "/resources/" + s.store("?namespace=shop", "1")
	shop, bank := s.send("POST", "/v1/tokens", `{"name":"shop","namespace":"shop"}`).secret(201), s.send("POST", "/v1/tokens", `{"name":"bank","namespace":"bank"}`).secret(201)
	s.as(bank, "DELETE", path, "").wants(204) // as for any unknown id
	s.send("DELETE", path, "").wantsDetail(400, "bad-request", `"shop"`)
	s.send("DELETE", path+"?namespace=shpo", "").wantsDetail(400, "bad-request", `"shop"`)
	s.as(shop, "GET", path, "").wants(200)
	s.send("DELETE", path+"?namespace=shop", "").wants(204)
	s.as(shop, "GET", path, "").wants(404)
	s.send("DELETE", path+"?namespace=shop", "").wants(204)
}

func TestADeleteWithABodyIsNoErase(t *testing.T) {
	s := newService(t)
	path := "/resources/" + s.store("", "1")
	s.send("DELETE", path, `{"erase":true}`).wantsDetail(400, "bad-request", "?erase=true")
	s.send("GET", path, "").wants(200)
}

func TestWithoutRoomOnlyDeletesThatCopyNothingWork(t *testing.T) {
	n := newNodeAt(t, fsm.UniqueLevel)
	s := newService(t, func(c *Config) { c.Cluster = n })
	n.cramped = true
	live := "/resources/" + s.store("", "1")
	forgotten := s.send("POST", "/create", `{"idempotencyKey":"k","data":1}`).header.Get("Location")
	s.send("DELETE", "/v1/keys/k", "").wants(204)
	s.send("DELETE", forgotten, "").wants(204)
	s.send("DELETE", live, "").wantsDetail(507, "quota-exceeded", "upgrade all nodes")
	s.send("GET", live, "").wants(200)
	n.apply(&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.FollowLevel})
	s.send("DELETE", live, "").wants(204)
	s.send("GET", live, "").wants(404)
}
