package api

import (
	"crypto/rand"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/inprocess"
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

func TestADeleteByTheKeyIsRefusedWhileItsResourceExists(t *testing.T) {
	s := newService(t)
	create := func(key string) string {
		return s.send("POST", "/create", `{"data":1}`, "Idempotency-Key", key).wants(201).json()["id"].(string)
	}
	var id string
	for key, afterwards := range map[string]int{"signup-1": 204, "6F1C0B52-3A57-4C0E-9B1D-3F5A8E20C4D7": 204, "user/1": 400} {
		id = create(key)
		path := "/resources/" + url.PathEscape(key)
		if p := s.send("DELETE", path, "").wantsProblem(400, "bad-request"); p["resource_id"] != id || !strings.Contains(p["detail"].(string), id) {
			t.Errorf("%v does not name %s", p, id)
		}
		s.send("GET", "/resources/"+id, "").wants(200)
		s.send("DELETE", "/resources/"+id, "").wants(204)
		s.send("DELETE", path, "").wants(afterwards)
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
	s.send("DELETE", path, "").wants(204)
}

func TestWithoutHeadroomOnlyDeletesThatCopyNothingWork(t *testing.T) {
	configs := inprocess.Configs(t, 1)
	running := inprocess.Open(t, configs[0])
	inprocess.AwaitReady(t, running)
	serve := func(ttl time.Duration) *service {
		return newService(t, func(c *Config) { c.Cluster, c.TTL, c.NewID = running, ttl, nil })
	}
	create := func(key string, ttl time.Duration) string {
		data := make([]byte, 100<<10)
		rand.Read(data)
		return serve(ttl).send("POST", "/create", fmt.Sprintf(`{"data":"%x"}`, data), "Idempotency-Key", key).wants(201).header.Get("Location")
	}
	expired, live, forgotten := create("expired", time.Minute), create("live", 24*time.Hour), create("reused", time.Hour)
	serve(0).send("DELETE", "/v1/keys/reused", "").wants(204)
	create("reused", 24*time.Hour)

	inprocess.Close(t, running)
	configs[0].MaxStore, configs[0].Clock = 1000, func() time.Time { return time.Now().Add(time.Hour) }
	running = inprocess.Start(t, configs)[0]
	s := serve(0)
	record, _ := running.Lookup(protocol.DefaultNamespace, "live")
	s.send("DELETE", live, "").wantsDetail(507, "quota-exceeded", "raise --max-store", time.UnixMilli(record.ExpiresAt+999).UTC().Format(time.RFC3339))
	s.send("GET", live, "").wants(200)
	for _, path := range []string{expired, forgotten, expired} {
		s.send("DELETE", path, "").wants(204)
		s.send("GET", path, "").wants(404)
	}
	if s.log.Len() > 0 {
		t.Errorf("each refusal is logged: %s", s.log)
	}
}
