package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/released"
)

func TestAPageIsCompactJSON(t *testing.T) {
	s := newService(t)
	id := s.store("", "{ \"a b\": [1.0,\r\n\t\"<\\\" \\\\\" ] }")
	s.store("", "2")
	want := `{"next":"` + id + `","resources":[{"id":"` + id + `","data":{"a b":[1.0,"<\" \\"]}}]}`
	if got := s.send("GET", "/resources?limit=1", "").wants(200).body; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	for _, text := range []string{` 1 `, `""`, `[ "\\" , " \" " ]`, `{"é \ud83d" : { } }`} {
		var want bytes.Buffer
		if got, err := appendCompact(nil, []byte(text)), json.Compact(&want, []byte(text)); err != nil || string(got) != want.String() {
			t.Errorf("%s becomes %s, want %s (%v)", text, got, &want, err)
		}
	}
}

func TestAnUnsetCursorGetsNoEmptyPage(t *testing.T) {
	s := newService(t)
	id := s.store("", "1")
	for _, after := range []string{"null", "undefined", "None", "false"} {
		if p := s.send("GET", "/resources?after="+after, "").wantsProblem(400, "bad-request"); !strings.Contains(p["detail"].(string), "after: got "+after) {
			t.Errorf("after=%s gets %v", after, p)
		}
	}
	for after, want := range map[string]int{"": 1, "0": 1, "!": 1, id: 0, strings.ToUpper(id): 0, "ff": 0, "z/z&all_namespaces=true": 0} {
		if got := s.send("GET", "/resources?after="+after, "").wants(200).json()["resources"].([]any); len(got) != want {
			t.Errorf("after=%s lists %d resources, want %d", after, len(got), want)
		}
	}
}

func TestOnlyAnOperatorListsTheResourcesOfAllNamespaces(t *testing.T) {
	s := newService(t)
	var want, got []string
	for _, namespace := range []string{`a"%`, "a/b", "a/b", "a/b2", "default"} {
		want = append(want, namespace+" "+s.store("?namespace="+url.QueryEscape(namespace), "1"))
	}
	next := ""
	for range 3 {
		page := s.send("GET", "/resources?all_namespaces=true&limit=2&after="+url.QueryEscape(next), "").wants(200).json()
		for _, item := range page["resources"].([]any) {
			got = append(got, fmt.Sprint(item.(map[string]any)["namespace"], " ", item.(map[string]any)["id"]))
		}
		next, _ = page["next"].(string)
	}
	if !slices.Equal(got, want) || next != "" {
		t.Errorf("it lists %q and then %q, want %q", got, next, want)
	}
	s.send("GET", "/resources?all_namespaces=true&after=an-id", "").wantsProblem(400, "bad-request")
	s.send("GET", "/resources?all_namespaces=true&namespace=a", "").wantsProblem(400, "bad-request")
	shop := s.send("POST", "/v1/tokens", `{"name":"shop","namespace":"shop"}`).secret(201)
	s.as(shop, "GET", "/resources?all_namespaces=true", "").wantsProblem(403, "forbidden")
}

func TestAResourceIsDeleted(t *testing.T) {
	s := newService(t, withUnique("email"))
	create := func(key string) *response {
		return s.send("POST", "/create", `{"data": {"email": "a"}}`, "Idempotency-Key", key)
	}
	first := create("first").wants(201)
	path := first.header.Get("Location")
	duplicate := create("duplicate").wants(409)
	for range 2 {
		s.send("DELETE", path, "").wants(204)
	}
	for key, want := range map[string]*response{"first": first, "duplicate": duplicate} {
		again := create(key).wants(want.status).wantsHeader("Idempotent-Replayed", "true").wantsHeader("Location", want.header.Get("Location"))
		if again.body != want.body {
			t.Errorf("the retry of %s gets %s, want %s", key, again.body, want.body)
		}
	}
	s.send("GET", path, "").wantsProblem(404, "not-found")
	if got := s.send("GET", "/resources", "").wants(200).body; got != `{"resources":[]}` {
		t.Errorf("the list is %s", got)
	}
	second := create("second").wants(201).header.Get("Location")
	s.send("POST", "/v1/keys/first/erase", "").wants(200)
	create("first").wants(410)
	s.node.advance(24 * time.Hour)
	s.send("DELETE", second, "").wants(204)
	create("first").wants(201).wantsHeader("Idempotent-Replayed", "")
}

func TestADeleteRefusesWhatCannotBeAnID(t *testing.T) {
	s := newService(t)
	s.send("DELETE", "/resources/never-created", "").wants(204)
	s.send("DELETE", "/resources/", "").wantsProblem(400, "bad-request")
	s.send("DELETE", "/resources/%2Fresources%2Fx", "").wantsProblem(400, "bad-request")
}

func TestADeleteRemovesTheUniqueValuesThatAnEarlierReleaseStored(t *testing.T) {
	const data = `{"email":"a","cards":[{"id":1.000000000000000001}]}`
	old := newNodeAt(t, fsm.PaymentLevel)
	fields := []string{"email", "cards.0.id"}
	values, _ := old.UniqueFields().ValuesOf([]byte(data), fields, 2)
	old.apply(&fsm.Command{
		Kind: fsm.Kind_CREATE, Namespace: protocol.DefaultNamespace, Key: "k", Surface: fsm.Surface_SURFACE_CREATE, Ttl: 1000, ResourceId: "old",
		Uniques: values, Response: fsm.NewResponse(201, nil, []byte(`{"id":"old","data":`+data+`}`)),
	})
	old.apply(&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.UniqueLevel, UniqueFields: fields})
	s := newService(t, func(c *Config) { c.Cluster = old }) // without --unique
	s.wantsFound("email", "a", "old")
	s.send("DELETE", "/resources/old", "").wants(204)
	for _, field := range fields {
		if left, err := old.HasEntries(field); left || err != nil {
			t.Errorf("%s still has a value: %v", field, err)
		}
	}
}

func TestTheResourcesOfEachReleaseAreDeletedWhole(t *testing.T) {
	for _, was := range released.AllData(t) {
		t.Run(was.Name, func(t *testing.T) {
			db, err := store.OpenPebble(filepath.Join(was.Unpack(t), "state", "store-000001"), store.PebbleOptions{})
			if err != nil {
				t.Fatal(err)
			}
			defer db.Close()
			machine, err := fsm.Open(db)
			if err != nil {
				t.Fatal(err)
			}
			n := &node{Machine: machine, now: machine.Meta().Time, index: machine.Meta().AppliedIndex, changed: make(chan struct{})}
			n.apply(&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.FeatureLevel, UniqueFields: []string{"email"}})
			all, _, err := n.Resources(protocol.DefaultNamespace, "", 1000)
			if indexed, _ := n.HasEntries("email"); err != nil || len(all) < 100 || !indexed {
				t.Fatalf("it has %d resources, indexed %v: %v", len(all), indexed, err)
			}
			s := newService(t, func(c *Config) { c.Cluster = n }) // without --unique
			for _, l := range all {
				before, _ := n.Lookup(protocol.DefaultNamespace, l.Resource.Key) // nil if the key was forgotten
				s.send("DELETE", "/resources/"+l.ID, "").wants(204)
				after, err := n.Lookup(protocol.DefaultNamespace, l.Resource.Key)
				if err != nil || after.GetResponse().String() != before.GetResponse().String() {
					t.Fatalf("the record was %v, and is %v: %v", before, after, err)
				}
			}
			if indexed, err := n.HasEntries("email"); err != nil || indexed || n.Meta().Resources > 0 {
				t.Errorf("%d resources are left, indexed %v: %v", n.Meta().Resources, indexed, err)
			}
		})
	}
}
