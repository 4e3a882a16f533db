package api

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// listed returns the keys of a page, and where the next one begins.
func (s *service) listed(query string) (keys []string, next string) {
	s.t.Helper()
	page := s.send("GET", "/v1/keys?"+query, "").wants(200).json()
	for _, k := range page["keys"].([]any) {
		record := k.(map[string]any)
		keys = append(keys, record["namespace"].(string)+" "+record["key"].(string))
	}
	next, _ = page["next"].(string)
	return keys, next
}

func (s *service) wantsListed(query string, want ...string) {
	s.t.Helper()
	if got, next := s.listed(query); strings.Join(got, ", ") != strings.Join(want, ", ") || next != "" {
		s.t.Errorf("GET /v1/keys?%s lists %q (next %q), want %q", query, got, next, want)
	}
}

func TestBlockedKeysAreListed(t *testing.T) {
	s := newService(t)
	s.post("claim", `{"on_lapse":"retry"}`).wants(201) // its next attempt would simply run
	s.post("fail", `{"fence":1}`).wants(200)
	const other = "a/b%:ä"
	for _, k := range [][2]string{{protocol.DefaultNamespace, "order-1"}, {protocol.DefaultNamespace, "order-2"}, {protocol.DefaultNamespace, "ordes"}, {protocol.DefaultNamespace, "a"}, {other, "k/1"}, {other, "k/2"}} {
		s.failedInGateway(k[0], k[1])
	}
	s.wantsListed("state=blocked", "default a", "default order-1", "default order-2", "default ordes")
	s.wantsListed("state=blocked&prefix=order", "default order-1", "default order-2")
	s.wantsListed("state=blocked&prefix=order-2", "default order-2")
	s.wantsListed("state=blocked&prefix=order&after=order-1", "default order-2")
	s.wantsListed("state=blocked&prefix=order-1&limit=1", "default order-1")
	s.wantsListed("state=blocked&namespace="+url.QueryEscape(other), other+" k/1", other+" k/2")
	s.wantsListed("state=blocked&all_namespaces=false&limit=4", "default a", "default order-1", "default order-2", "default ordes")
	var all []string
	for after, pages := "", 0; pages == 0 || after != ""; pages++ {
		keys, next := s.listed("state=blocked&all_namespaces=true&limit=1&after=" + url.QueryEscape(after))
		if len(keys) != 1 || pages > 6 {
			t.Fatalf("page %d is %q", pages, keys)
		}
		all, after = append(all, keys...), next
	}
	if got, want := fmt.Sprint(all), fmt.Sprint([]string{other + " k/1", other + " k/2", "default a", "default order-1", "default order-2", "default ordes"}); got != want {
		t.Errorf("of all namespaces %s are listed, want %s", got, want)
	}
	for _, wrong := range []string{
		"all_namespaces=true", "all_namespaces=true&state=unknown", "state=blocked&all_namespaces=yes", "state=blocked&all_namespaces=true&namespace=a",
		"state=blocked&all_namespaces=true&prefix=a", "state=blocked&all_namespaces=true&after=a", "state=blocked&all_namespaces=true&after=%25zz/a", "state=block",
	} {
		s.send("GET", "/v1/keys?"+wrong, "").wantsProblem(400, "bad-request")
	}
}

func TestAKeyIsFoundInAllNamespaces(t *testing.T) {
	s := newService(t)
	for _, k := range [][2]string{{"a", "k"}, {"a", "l"}, {"a/b", "j"}, {"ab", "k"}, {"ab", "k2"}, {"b", "l"}, {"c", "a"}, {"c", "k"}} {
		s.failedInGateway(k[0], k[1])
	}
	s.wantsListed("all_namespaces=true&key=k", "a k", "ab k", "c k")
	s.wantsListed("all_namespaces=true&key=none")
	keys, next := s.listed("all_namespaces=true&key=k&limit=2")
	if len(keys) != 2 || next == "" {
		t.Errorf("the first page is %q, next %q", keys, next)
	}
	s.wantsListed("all_namespaces=true&key=k&limit=2&after="+url.QueryEscape(next), "c k")
	for _, wrong := range []string{"key=k", "all_namespaces=true&key=", "all_namespaces=true&key=k&namespace=a"} {
		s.send("GET", "/v1/keys?"+wrong, "").wantsProblem(400, "bad-request")
	}
}

func TestAKeyIsFoundByWhatPeopleHaveOfIt(t *testing.T) {
	s := newService(t)
	long := strings.Repeat("k", limits.MaxKey)
	ann, bob, hashed := protocol.MiddlewareKey("ann", "k"), protocol.MiddlewareKey("bob", "k"), protocol.HashedKey("order 7")
	for _, key := range []string{ann, bob, hashed, protocol.MiddlewareKey("ann", long), protocol.MiddlewareKey("ann", "a.k"), "a.k"} {
		s.failedInGateway("shop", key)
	}
	s.wantsListed("all_namespaces=true&key=k", "shop "+min(ann, bob), "shop "+max(ann, bob))
	s.wantsListed("all_namespaces=true&key=%22a.k%22", "shop "+min("a.k", protocol.MiddlewareKey("ann", "a.k")), "shop "+max("a.k", protocol.MiddlewareKey("ann", "a.k")))
	_, next := s.listed("all_namespaces=true&key=k&limit=1")
	s.wantsListed("all_namespaces=true&key=k&after="+url.QueryEscape(next), "shop "+max(ann, bob))
	s.wantsListed("all_namespaces=true&key="+long, "shop "+protocol.MiddlewareKey("ann", long))
	stored := fsm.Key{Namespace: "shop", Key: hashed}
	for _, known := range []string{"order+7", stored.Hash(), stored.Operation()} {
		s.wantsListed("all_namespaces=true&key="+known, "shop "+hashed)
	}
}

func TestOnlyAnOperatorSeesTheKeysOfAllNamespaces(t *testing.T) {
	s := newService(t, func(c *Config) {
		c.Identify = func(*http.Request) (*fsm.Token, error) { return &fsm.Token{Namespace: "shop", Role: Client}, nil }
	})
	s.failedInGateway("shop", "k")
	s.failedInGateway("bank", "k")
	s.wantsListed("state=blocked", "shop k")
	s.send("GET", "/v1/keys?state=blocked&all_namespaces=true", "").wantsProblem(403, "forbidden")
	s.send("GET", "/v1/keys?all_namespaces=true&key=k", "").wantsProblem(403, "forbidden")
}

func TestARecordShowsWhereItsClaimCameFromUntilItIsCompleted(t *testing.T) {
	s := newService(t)
	o := s.node.apply(&fsm.Command{
		Kind: fsm.Kind_CLAIM, Namespace: protocol.DefaultNamespace, Key: "k", Surface: fsm.Surface_SURFACE_GATEWAY, Level: fsm.SpellingLevel, Lease: 15_000, Ttl: 86_400_000,
		Origin: &fsm.Origin{Route: "/charges/{id}", Method: "POST", Path: "/charges/7", Node: "n2"},
	})
	s.node.apply(&fsm.Command{Kind: fsm.Kind_NOTE, Namespace: protocol.DefaultNamespace, Key: "k", Fence: o.Record.Fence, Note: "503: still running"})
	want := map[string]any{
		"route": "/charges/{id}", "method": "POST", "path": "/charges/7", "node": "n2",
		"last_answer": "503: still running", "last_answer_at": startStamp, "hash": fsm.Key{Namespace: protocol.DefaultNamespace, Key: "k"}.Hash(),
	}
	record := s.send("GET", "/v1/keys/k", "").wants(200).json()
	for name, value := range want {
		if record[name] != value {
			t.Errorf("%s is %v, want %v", name, record[name], value)
		}
	}
	record = s.post("complete", `{"fence":1,"response":{"status":200}}`).wants(200).json()
	for name := range want {
		if record[name] != nil && name != "hash" {
			t.Errorf("of a completed key %s is %v", name, record[name])
		}
	}
}

func TestAClaimSaysWhatItIsFor(t *testing.T) {
	s := newService(t)
	s.send("POST", "/v1/keys/k/claim", "", "Onced-Route", "charges", "Onced-Method", "POST", "Onced-Path", "/charges\xff").wants(201)
	if r := s.send("GET", "/v1/keys/k", "").wants(200).json(); r["route"] != "charges" || r["method"] != "POST" || r["path"] != "/charges" {
		t.Errorf("the record is %v", r)
	}
}

func TestAPageOfBlockedKeysSaysHowManyThereAre(t *testing.T) {
	s := newService(t)
	for _, key := range []string{"a", "b", "c"} {
		s.failedInGateway(protocol.DefaultNamespace, key)
	}
	if a := s.send("GET", "/v1/keys?state=blocked&all_namespaces=true&limit=1", "").wants(200); !strings.Contains(a.body, `"total":3`) {
		t.Errorf("got %s", a.body)
	}
}
