package system

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
)

// site has sessions, bearer tokens, guests and a login. The session or token "ann.2" is Ann's second.
type site struct{ runs atomic.Int64 }

func (s *site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	credential := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	if session, err := r.Cookie("session"); err == nil {
		credential = session.Value
	}
	user, _, _ := strings.Cut(credential, ".")
	switch {
	case r.URL.Path == "/me" && user == "":
		w.WriteHeader(http.StatusUnauthorized)
	case r.URL.Path == "/me":
		fmt.Fprintf(w, `{"user":{"id":%q}}`, user)
	default:
		w.WriteHeader(http.StatusCreated)
		fmt.Fprintf(w, "run %d for %q", s.runs.Add(1), user)
	}
}

func TestTheManualsFileProtectsASiteWithEveryKindOfCaller(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/gateway/key-scope.md")
	orFatal(t, err)
	file := string(regexp.MustCompile("(?s)```yaml\n(.*?)```").FindSubmatch(page)[1])
	g, sidecar := &gated{processes: startProcesses(t, 1), addrs: []string{freeAddr(t)}}, newProcesses(t, 1)
	sidecar.runGateway(0, g.processes, "--config", writeFile(t, file), "--listen", g.addrs[0], "--upstream", serve(t, new(site)))
	sidecar.awaitReady()

	token, session := func(v string) []string { return []string{"Authorization", "Bearer " + v} }, func(v string) []string { return []string{"Cookie", "theme=dark; session=" + v} }
	guest := []string{"Cookie", "theme=dark"}
	for _, step := range []struct {
		path, key string
		caller    []string
		want      string
	}{
		{"/login", "a", nil, `run 1 for ""`},
		{"/login", "a", guest, `run 2 for ""`},
		{"/charges", randomKey, token("ann.1"), `run 3 for "ann"`},
		{"/charges", randomKey, session("ann.2"), `run 3 for "ann"`},
		{"/charges", randomKey, token("ann.3"), `run 3 for "ann"`},
		{"/charges", randomKey, token("bob.1"), `run 4 for "bob"`},
		{"/orders", "order-1", session("ann.1"), `run 5 for "ann"`},
		{"/orders", "order-1", session("bob.1"), `run 6 for "bob"`},
		{"/newsletter", "b", nil, `run 7 for ""`},
		{"/newsletter", "b", guest, `run 7 for ""`},
		{"/cart", "c", nil, `run 8 for ""`},
		{"/cart", "c", guest, `run 8 for ""`},
		{"/cart", "d", session("ann.1"), `run 9 for "ann"`},
		{"/cart", "d", session("ann.1"), `run 9 for "ann"`},
		{"/cart", "e", token("bob.1"), `run 10 for "bob"`},
	} {
		if got := g.send(0, step.path, step.key, step.caller...); got.status != http.StatusCreated || got.body != step.want {
			t.Errorf("%+v: %d %s, %v", step, got.status, got.body, got.err)
		}
	}
	g.send(0, "/cart", "d", session("bob.1")...).wantsProblem(http.StatusConflict, "credential-changed")
	g.send(0, "/charges", randomKey, session("eve.1")...).wantsProblem(http.StatusConflict, "credential-changed") // Ann may have switched accounts
	g.send(0, "/charges", "f", guest...).wantsProblem(http.StatusUnauthorized, "unauthenticated")
}
