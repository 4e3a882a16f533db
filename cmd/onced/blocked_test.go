package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/internal/protocol"
)

func TestTheNextPageOfBlockedKeysCanBeginWithAHyphen(t *testing.T) {
	s := newStandIn(t, 200, `{"keys":[{"key":"a","namespace":"-x"}],"next":"-x/a b"}`)
	out, err := s.onced(t, "", "key", "list", "--blocked")
	if err != nil || !strings.HasSuffix(out, "For the next page, add --after='-x/a b'\n") {
		t.Errorf("error %v, stdout %q", err, out)
	}
	s.response = `{"keys":[]}`
	if _, err := s.onced(t, "", "key", "list", "--blocked", "--after=-x/a b"); err != nil || !strings.Contains(s.got, "after=-x%2Fa+b") {
		t.Errorf("error %v, sent %s", err, s.got)
	}
}

func TestTheAgeOfABlockedKeyIsThatOfTheClustersClock(t *testing.T) {
	s := newStandIn(t, 200, `{"keys":[{"key":"k","namespace":"ns","hash":"aa","created_at":"2001-01-01T10:00:00.000Z"}],"nodes":[],"cluster_time":"2001-01-01T10:05:00.000Z"}`)
	out, err := s.onced(t, "", "key", "list", "--blocked")
	if err != nil || !strings.Contains(out, "\naa    5m ") {
		t.Errorf("error %v, stdout %q", err, out)
	}
}

func TestBlockedKeysAreListedWithATokenThatMayNotReadTheStatus(t *testing.T) {
	s := newStandIn(t, 200, `{"keys":[{"key":"k","namespace":"ns","hash":"aa"}]}`)
	keys := s.Config.Handler
	s.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/cluster" {
			protocol.Forbidden.Write(w)
			return
		}
		keys.ServeHTTP(w, r)
	})
	if out, err := s.onced(t, "", "key", "list", "--blocked"); err != nil || !strings.Contains(out, "k --namespace=ns") {
		t.Errorf("error %v, stdout %q", err, out)
	}
}

func TestANamedKeyThatIsTooYoungIsNamedAsSkipped(t *testing.T) {
	s := newStandIn(t, 200, `{"keys":[{"key":"k","namespace":"ns","hash":"aa","attempt":1,"created_at":"2001-01-01T10:00:00.000Z"}],"nodes":[],"cluster_time":"2001-01-01T10:03:00.000Z"}`)
	_, stderr, err := operate(t, strings.NewReader("aa\n"), "key", "resolve-many", "--retry", "--older-than", "5m", "--only", "-", "--yes", "--addr", s.addr())
	if err != nil || !strings.Contains(stderr, "skipping aa because it is only 3m old") || strings.HasPrefix(s.got, "POST") {
		t.Errorf("error %v, stderr %q, last request %s", err, stderr, s.got)
	}
}
