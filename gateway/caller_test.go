package gateway

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// accounts is a service with logins. The token "ann.2" is the second one of the user ann. Its path
// /me names the user, and all other paths charge.
type accounts struct {
	url *url.URL

	mu      sync.Mutex
	me      http.HandlerFunc // responds to identity requests instead, if it is set
	lookups []hit
	charges int
}

func startAccounts(t *testing.T) *accounts {
	a := new(accounts)
	server := virtual.NewServer(t, a)
	a.url, _ = url.Parse(server.URL)
	return a
}

func (a *accounts) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	user, _, valid := strings.Cut(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), ".")
	a.mu.Lock()
	me, isLookup := a.me, r.URL.Path == "/me"
	if isLookup {
		a.lookups = append(a.lookups, hit{r.Method, r.RequestURI, "", r.Host, r.Header.Clone()})
	} else {
		a.charges++
	}
	charges := a.charges
	a.mu.Unlock()
	switch {
	case isLookup && me != nil:
		me(w, r)
	case !valid:
		w.Header().Set("WWW-Authenticate", `Bearer error="invalid_token"`)
		w.WriteHeader(http.StatusUnauthorized)
	case isLookup:
		fmt.Fprintf(w, `{"sub":%q}`, user)
	default:
		w.WriteHeader(http.StatusCreated)
		fmt.Fprintf(w, "charge %d of %s", charges, user)
	}
}

func (a *accounts) respondWith(me http.HandlerFunc) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.me = me
}

func (a *accounts) seen() (lookups []hit, charges int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.lookups), a.charges
}

func (a *accounts) asking(c *Config) { c.Upstreams, c.Default.CallerURL = []*url.URL{a.url}, "/me" }

func as(token, key string, header ...string) call {
	return post("/charges", key, `{"order":1}`, append(header, "Authorization", "Bearer "+token)...)
}

func TestARetryWithARenewedTokenIsARetry(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g := startRig(t, 1, func(c *Config) {
			service.asking(c)
			c.Routes = []Route{{Path: "/charges", Same: []string{"order"}, SameThen: "refuse", Cancel: new(true), CORSOrigins: []string{"https://shop.example"}}}
		})
		cancel := func(token, key string) *reply {
			c := cancelling("/charges", key)
			c.header.Set("Authorization", "Bearer "+token)
			return g.send(0, c)
		}
		g.send(0, as("ann.1", "k")).wants(201).first().wantsBody("charge 1 of ann")
		g.send(0, as("ann.2", "k")).wants(201).replay().wantsBody("charge 1 of ann")
		g.send(0, as("ann.3", "second-tab")).wantsProblem(409, "same-request")
		cancel("ann.4", "k").wantsProblem(409, "completed")
		cancel("ann.4", "late").wants(200)
		g.send(0, as("ann.1", "late")).wantsProblem(409, "cancelled")
		g.send(0, as("bob.1", "k")).wants(201).first().wantsBody("charge 2 of bob")

		forged := g.send(0, as("ann", "k", "Origin", "https://shop.example")).wantsProblem(401, "unauthenticated").
			wantsHeader("WWW-Authenticate", `Bearer error="invalid_token"`).wantsHeader("Access-Control-Allow-Origin", "https://shop.example")
		if exposed := forged.header.Values("Access-Control-Expose-Headers"); !slices.Contains(exposed, "WWW-Authenticate") {
			t.Errorf("a page can read %q", exposed)
		}
		cancel("ann", "next").wantsProblem(401, "unauthenticated")
		g.send(0, post("/charges", "k", "x")).wantsProblem(401, "unauthenticated")
		if lookups, charges := service.seen(); charges != 2 || len(lookups) != 7 { // 5 tokens, and a refusal is asked about again
			t.Errorf("%d charges, %d identity requests", charges, len(lookups))
		}
	})
}

func TestWithoutACallerNothingIsClaimed(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service, log := startAccounts(t), new(lockedBuffer)
		g := startRig(t, 1, func(c *Config) { service.asking(c); c.Log = slog.New(slog.NewTextHandler(log, nil)) })
		response := func(status int, body string) http.HandlerFunc {
			return func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Location", "/login")
				w.WriteHeader(status)
				_, _ = io.WriteString(w, body)
			}
		}
		for _, body := range []string{``, `null`, `{}`, `{"sub":null}`, `{"sub":""}`, `{"authenticated":false}`} { // the login has ended
			service.respondWith(response(200, body))
			g.send(0, as("ann.1", "k")).wantsProblem(401, "unauthenticated")
		}
		for _, body := range []string{`{"sub":true}`, `{"sub":{}}`, `<html>`, `{"sub":"ann","x":"` + strings.Repeat("x", 64<<10) + `"}`} {
			service.respondWith(response(200, body))
			g.send(0, as("ann.1", "k")).wantsProblem(503, "unavailable").wantsHeader("Retry-After", "1")
		}
		for status, want := range map[int]int{302: 401, 403: 403, 404: 503, 429: 503, 500: 503} {
			service.respondWith(response(status, `{"sub":"ann"}`))
			g.send(0, as("ann.1", "k")).wants(want)
		}
		service.respondWith(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		g.send(0, as("ann.1", "k")).wantsProblem(503, "unavailable")
		if _, charges := service.seen(); charges != 0 || g.nodes[0].Meta().Fence != 0 {
			t.Errorf("%d charges, %d claims", charges, g.nodes[0].Meta().Fence)
		}
		if !strings.Contains(log.String(), "no text or number in sub: set caller-id") || strings.Contains(log.String(), "ann.1") {
			t.Errorf("the log is %s", log)
		}
	})
}

func TestRequestsShareALookupUntilItIsOld(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service, arrived := startAccounts(t), make(chan struct{})
		g := startRig(t, 1, service.asking)
		service.respondWith(func(w http.ResponseWriter, _ *http.Request) {
			holdUntil(t, arrived)
			_, _ = io.WriteString(w, `{"sub":"ann"}`)
		})
		var requests sync.WaitGroup
		for i := range 8 {
			requests.Go(func() { g.send(0, as("ann.1", strconv.Itoa(i))) })
		}
		eventually.True(t, "all requests to arrive", func() bool { return g.gateways[0].inFlight.Load() == 8 })
		close(arrived)
		requests.Wait()
		if lookups, charges := service.seen(); len(lookups) != 1 || charges != 8 {
			t.Errorf("%d identity requests, %d charges", len(lookups), charges)
		}
		time.Sleep(time.Minute)
		service.respondWith(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
		g.send(0, as("ann.1", "0")).wants(401) // the token is revoked
	})
}

func TestErrorsAboutCallers(t *testing.T) {
	for want, s := range map[string]Settings{
		"use a path of the service":                            {CallerURL: "me"},
		`"//issuer/me": use a path`:                            {CallerURL: "//issuer/me"},
		"remove the user and password":                         {CallerURL: "https://u:p@issuer/me"},
		"remove the fragment, variables":                       {CallerURL: "/users/{id}"},
		"set caller-url to the endpoint":                       {Namespace: "caller"},
		"use authorization, caller":                            {CallerURL: "/me", Namespace: "optional-caller"},
		"no effect with namespace header:X-Tenant":             {CallerURL: "/me", Namespace: "header:X-Tenant"},
		"caller-id: it has no effect":                          {CallerID: []string{"id"}},
		`caller-id: "a b" is not a valid header`:               {CallerURL: "/me", CallerID: []string{"header:a b"}},
		"caller-headers Host: this header is not a credential": {CallerURL: "/me", CallerHeaders: []string{"host"}},
		"a key looks unused under a new token":                 {Namespace: "authorization", RenewedToken: "run", Cancel: new(true)},
		"use refuse or run":                                    {RenewedToken: "replay"},
		"settle-repeat: it has no effect":                      {SettleRepeat: []string{"Host"}},
		"Cookie: it would be stored in plain text":             {Settle: "/outcome", SettleRepeat: []string{"cookie"}},
		"Onced-Fence: this header is reserved":                 {Settle: "/outcome", SettleRepeat: []string{"Onced-Fence"}},
	} {
		if err := (Route{Path: "/charges", Settings: s}).Validate(defaults).Err(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the errors are %v, want %q", err, want)
		}
	}
	everywhere := Settings{Cancel: new(true)}
	for _, m := range slices.Concat(everywhere.WithDefaults(defaults).ValidateShared(nil)[:1], Route{Path: "/{rest:.*}", Settings: everywhere}.Validate(defaults)[:1]) {
		if !m.Tolerated || !strings.Contains(m.Error(), "set it only on the routes") {
			t.Errorf("cancel for all paths: %+v", m)
		}
	}
	tenants := Settings{CallerURL: "/me", Namespace: "header:X-Tenant"}.WithDefaults(defaults)
	if err := tenants.ValidateShared([]Route{{Path: "/charges", Namespace: "caller"}}).Err(); err != nil {
		t.Errorf("caller-url for one route: %v", err)
	}
}
