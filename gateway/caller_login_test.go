package gateway

import (
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func wantsHeaders(t *testing.T, got, want http.Header) {
	t.Helper()
	if !maps.EqualFunc(got, want, slices.Equal) {
		t.Errorf("the identity request has\n%v, want\n%v", got, want)
	}
}

func TestTheServiceGetsTheHeadersThatLoginsCheck(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g := startRig(t, 1, func(c *Config) {
			service.asking(c)
			c.Routes = []Route{{Path: "/api", KeyHeader: "X-Key", CallerHeaders: []string{"authorization"}}}
		})
		c := as("ann.1", "k", "Cookie", "s=1", "Host", "shop.example", "Origin", "https://shop.example", "User-Agent", "Browser/1", "X-Forwarded-For", "192.0.2.7", "Traceparent", "t",
			"Accept", "text/html", "Accept-Encoding", "gzip", "Content-Type", "application/json", "If-Match", `"1"`, "Prefer", "wait=1", "X-Http-Method-Override", "DELETE", "Onced-Fence", "9")
		g.send(0, c).wants(201)
		c.path = "/api"
		c.header.Set("X-Key", "other")
		c.header.Set("Accept", "application/json")
		g.send(0, c).wants(201)
		want := http.Header{
			"Authorization": {"Bearer ann.1"}, "Cookie": {"s=1"}, "Origin": {"https://shop.example"}, "User-Agent": {"Browser/1"}, "Traceparent": {"t"},
			"X-Forwarded-For": {"192.0.2.7, 127.0.0.1"}, "X-Forwarded-Host": {"shop.example"}, "X-Forwarded-Proto": {"http"}, "Via": {"1.1 " + g.gateways[0].pseudonym()},
		}
		asked, _ := service.seen()
		if len(asked) != 2 || asked[0].method != "GET" || asked[0].host != "shop.example" {
			t.Fatalf("the service was asked %+v", asked)
		}
		wantsHeaders(t, asked[0].header, want)
		delete(want, "Cookie")
		want.Set("Accept", "application/json")
		wantsHeaders(t, asked[1].header, want)
	})
}

func TestAnotherHostGetsOnlyTheToken(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service, issuer, log := startAccounts(t), startAccounts(t), new(lockedBuffer)
		issuer.respondWith(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Cache-Control", "no-store")
			w.Header().Set("Set-Cookie", "issuer=1")
			fmt.Fprint(w, `{"sub":"ann"}`)
		})
		g := startRig(t, 1, func(c *Config) {
			c.Upstreams, c.Log = []*url.URL{service.url}, slog.New(slog.NewTextHandler(log, nil))
			c.Default.CallerURL, c.Default.Namespace = issuer.url.String()+"/me?fields=sub", "caller, optional-header:X-Tenant"
			c.Routes = []Route{{Path: "/strict", CallerHeaders: []string{"Authorization"}}, {Path: "/pay", Preset: config.PresetPayment}}
		})
		for i := range 3 {
			n := strconv.Itoa(i)
			g.send(0, as("ann.1", n, "Cookie", "AWSALB="+n, "X-Tenant", "one", "X-Forwarded-Host", "shop.example", "X-Secret", n)).wants(201).wantsHeader("Set-Cookie")
		}
		for _, path := range []string{"/charges", "/strict", "/pay"} {
			g.send(0, post(path, "k", "x", "Cookie", "s=1")).wantsProblem(401, "unauthenticated")
		}
		asked, _ := issuer.seen()
		if len(asked) != 1 || asked[0].uri != "/me?fields=sub" || asked[0].host != issuer.url.Host || strings.Contains(log.String(), "cookies") {
			t.Fatalf("the issuer was asked %+v, and the log is %s", asked, log)
		}
		wantsHeaders(t, asked[0].header, http.Header{"Authorization": {"Bearer ann.1"}, "X-Tenant": {"one"}, "User-Agent": {"onced"}})
	})
}

// TestANewCookieReachesServiceAndClient has a login that replaces its cookie at each use, and
// accepts each value once.
func TestANewCookieReachesServiceAndClient(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var serial atomic.Int32
		service := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "max-age=60")
			if r.Header.Get("Cookie") != fmt.Sprint("theme=dark; remember=", serial.Load()) {
				w.Header().Set("Set-Cookie", "remember=; Max-Age=0")
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			w.Header().Set("Set-Cookie", fmt.Sprint("remember=", serial.Add(1)))
			fmt.Fprint(w, `{"sub":"ann"}`)
		}))
		at, _ := url.Parse(service.URL)
		g := startRig(t, 1, func(c *Config) { c.Upstreams, c.Default.CallerURL = []*url.URL{at}, "/me" })
		pay := func(cookie, body string) *reply {
			return g.send(0, post("/charges", "k", body, "Cookie", "theme=dark; remember="+cookie))
		}
		pay("0", "x").wants(200).first().wantsHeader("Set-Cookie", "remember=1", "remember=2")
		pay("2", "x").wants(200).replay().wantsHeader("Set-Cookie", "remember=3")
		pay("3", "y").wantsProblem(422, "key-reused").wantsHeader("Set-Cookie", "remember=4")
		pay("3", "x").wantsProblem(401, "unauthenticated").wantsHeader("Set-Cookie", "remember=; Max-Age=0")
	})
}

// TestACSRFTokenKeepsItsCookies has a login that renews its session and its CSRF token in every response.
func TestACSRFTokenKeepsItsCookies(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const token, cookies = "0123456789abcdef", "session=for-0123; csrf=0123456789abcdef"
		service := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/me" {
				w.Header()["Set-Cookie"] = []string{"session=for-4567", "csrf=4567"}
				fmt.Fprint(w, `{"sub":"ann"}`)
			} else {
				fmt.Fprint(w, r.Header.Get("Cookie"))
			}
		}))
		at, _ := url.Parse(service.URL)
		g := startRig(t, 1, func(c *Config) { c.Upstreams, c.Default.CallerURL = []*url.URL{at}, "/me" })
		g.send(0, post("/charges", "header", "x", "Cookie", cookies, "X-Token", token)).wantsBody(cookies).wantsHeader("Set-Cookie", "session=for-4567", "csrf=4567")
		g.send(0, post("/charges", "form", "token="+token, "Cookie", cookies)).wantsBody(cookies)
		g.send(0, post("/charges", "neither", "x", "Cookie", cookies)).wantsBody("session=for-4567; csrf=4567")
	})
}

func TestAHeaderThatFailsTheIdentityRequestIsLeftOut(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g := startRig(t, 1, service.asking)
		service.respondWith(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("X-Pages") != "" && r.Header.Get("X-Pages-Version") != "new" {
				w.WriteHeader(http.StatusConflict)
			}
			fmt.Fprintf(w, `{"sub":"ann at %s"}`, r.Header.Get("X-Team"))
		})
		g.send(0, as("ann.1", "k", "X-Team", "acme", "X-Pages", "true", "X-Pages-Version", "new")).wants(201).first()
		g.send(0, as("ann.1", "k", "X-Team", "acme", "X-Pages", "true", "X-Pages-Version", "old")).wants(201).replay()
	})
}

func TestAPassingErrorLeavesNoHeaderOut(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g := startRig(t, 1, service.asking)
		var asked atomic.Int32
		service.respondWith(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "no-store")
			if asked.Add(1) == 2 {
				w.WriteHeader(http.StatusLocked)
			}
			fmt.Fprintf(w, `{"sub":"ann at %s"}`, r.Header.Get("X-Team"))
		})
		g.send(0, as("ann.1", "k", "X-Team", "acme")).wants(201).first()
		g.send(0, as("ann.1", "k", "X-Team", "acme")).wants(201).replay()
	})
}

func TestAFullURLMayRenewTheShopsCookies(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		set := []string{"s=2", "sso=2; Domain=.Shop.example", "other=2; Domain=hop.example"}
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/me" {
				w.Header()["Set-Cookie"] = set
				fmt.Fprint(w, `{"sub":"ann"}`)
			} else {
				fmt.Fprint(w, r.Header.Get("Cookie"))
			}
		})
		service, login, log := virtual.NewServer(t, handler), virtual.NewServer(t, handler), new(lockedBuffer)
		at, _ := url.Parse(service.URL)
		g := startRig(t, 1, func(c *Config) {
			c.Upstreams, c.Log = []*url.URL{at}, slog.New(slog.NewTextHandler(log, nil))
			c.Default.CallerURL, c.Default.CallerHeaders = login.URL+"/me", []string{"Cookie"}
			c.Routes = []Route{{Path: "/upstream", CallerURL: service.URL + "/me"}}
		})
		pay := func(path, key, host string) *reply {
			return g.send(0, post(path, key, "x", "Cookie", "s=1; sso=1; other=1", "Host", host))
		}
		pay("/upstream", "k1", "www.shop.example").wantsBody("s=2; sso=2; other=2").wantsHeader("Set-Cookie", set...)
		pay("/charges", "k2", login.Listener.Addr().String()).wantsBody("s=2; sso=2; other=2").wantsHeader("Set-Cookie", set...)
		pay("/charges", "k3", "www.shop.example:8443").wantsBody("s=1; other=1; sso=2").wantsHeader("Set-Cookie", set[1])
		if !strings.Contains(log.String(), "your site's Domain") {
			t.Errorf("the log does not say that a cookie was dropped: %s", log)
		}
	})
}

func TestAnotherHostGetsCookiesOnlyIfCallerHeadersListsThem(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service, login := startAccounts(t), startAccounts(t)
		login.respondWith(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Cookie") == "" {
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			w.Header().Set("Set-Cookie", "s=of-the-other-host")
			fmt.Fprint(w, `{"sub":"ann"}`)
		})
		g := startRig(t, 1, func(c *Config) {
			c.Upstreams, c.Default.CallerURL = []*url.URL{service.url}, login.url.String()+"/me"
			c.Routes = []Route{{Path: "/sessions", CallerHeaders: []string{"Authorization", "Cookie"}}}
		})
		g.send(0, as("app.1", "k", "Cookie", "s=1")).wants(401)
		g.send(0, post("/sessions", "k", "x", "Authorization", "Bearer app.1", "Cookie", "s=1")).wants(201).wantsHeader("Set-Cookie")
	})
}

func TestAnIdentityRequestMayWaitAsLongAsARequest(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g := startRig(t, 1, service.asking)
		service.respondWith(func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(5500 * time.Millisecond) // behind slow charges
			fmt.Fprint(w, `{"sub":"ann"}`)
		})
		g.send(0, as("ann.1", "k")).wants(201)
	})
}

func TestAPageMayShareThePathOfOutcomeChecks(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g := startRig(t, 1, func(c *Config) {
			c.Upstreams, c.Routes = []*url.URL{service.url}, []Route{{Path: "/charges", Settle: "/status"}}
		})
		page := post("/status", "k", "", "Authorization", "Bearer ann.1")
		g.send(0, page).wantsProblem(404, "not-found")
		page.method = http.MethodGet
		g.send(0, page).wants(201)
	})
}

func TestWhenAnIdentityIsCached(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		service := startAccounts(t)
		g := startRig(t, 1, service.asking)
		for i, c := range []struct {
			response string // a header of the identity response
			sent     string // a header of the requests; %d changes with each
			asked    int    // for two requests
		}{
			{"X: y", "Traceparent: 00-%d", 1},
			{"X: y", "X-Request-Id: %d", 1},
			{"X: y", "X-Datadog-Parent-Id: %d", 1},
			{"X: y", "X-Forwarded-For: 192.0.2.%d", 1},
			{"X: y", "X-Act-As: %d", 2},
			{"Vary: X-Forwarded-For", "X-Forwarded-For: 192.0.2.%d", 2},
			{"Vary: Cookie, Accept-Encoding", "X: y", 1},
			{"Cache-Control: no-store", "X: y", 2},
			{"Cache-Control: No-Cache, private", "X: y", 2},
			{"Cache-Control: max-age=0, private", "X: y", 2},
			{"X: y", "Cookie: s=1", 1},
			{"Vary: Cookie", "Cookie: s=1", 2},
			{"Cache-Control: private", "Cookie: s=1", 2},
			{"Cache-Control: private, max-age=600", "Cookie: s=1", 1},
			{"Cache-Control: private, max-age=600", "Cookie: s=%d", 2},
		} {
			service.respondWith(func(w http.ResponseWriter, _ *http.Request) {
				name, value, _ := strings.Cut(c.response, ": ")
				w.Header().Set(name, value)
				fmt.Fprint(w, `{"sub":"ann"}`)
			})
			before, _ := service.seen()
			for n := range 2 {
				name, value, _ := strings.Cut(strings.ReplaceAll(c.sent, "%d", strconv.Itoa(n)), ": ")
				g.send(0, as(fmt.Sprint("ann.", i), "k", name, value)).wants(201)
			}
			if after, _ := service.seen(); len(after)-len(before) != c.asked {
				t.Errorf("%+v: %d identity requests", c, len(after)-len(before))
			}
		}
	})
}

func TestRequestsThatWaitGetNoCookieAndNoUncacheableID(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		for control, want := range map[string]int32{"private": 1, "no-store": 4} {
			service, arrived := startAccounts(t), make(chan struct{})
			g := startRig(t, 1, service.asking)
			var asked, cookies atomic.Int32
			service.respondWith(func(w http.ResponseWriter, _ *http.Request) {
				holdUntil(t, arrived)
				w.Header().Set("Cache-Control", control)
				w.Header().Set("Set-Cookie", fmt.Sprint("s=", asked.Add(1)))
				fmt.Fprint(w, `{"sub":"ann"}`)
			})
			var requests sync.WaitGroup
			for i := range 4 {
				requests.Go(func() { cookies.Add(int32(len(g.send(0, as("ann.1", strconv.Itoa(i))).header["Set-Cookie"]))) })
			}
			eventually.True(t, "all requests to arrive", func() bool { return g.gateways[0].inFlight.Load() == 4 })
			close(arrived)
			requests.Wait()
			if asked.Load() != want || cookies.Load() != want {
				t.Errorf("with %s: %d identity requests, and %d cookies", control, asked.Load(), cookies.Load())
			}
		}
	})
}

func BenchmarkCachedIdentity(b *testing.B) {
	service := virtual.NewServer(b, new(accounts))
	at, _ := url.Parse(service.URL)
	g := startTCPRig(b, func(c *Config) { c.Upstreams, c.Default.CallerURL = []*url.URL{at}, "/me" }).gateways[0]
	r := httptest.NewRequest("POST", "/charges", nil)
	r.Header = as("ann."+strings.Repeat("x", 600), "k", "Content-Type", "application/json", "Content-Length", "11", "Accept", "application/json", "Accept-Encoding", "gzip",
		"User-Agent", "shop-sdk/1.2", "Traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "X-Forwarded-For", "192.0.2.7", "X-Forwarded-Proto", "https").header
	x := &exchange{w: &responseWriter{ResponseWriter: httptest.NewRecorder()}, r: r}
	g.findRoute(x)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := g.callerOf(x); err != nil {
			b.Fatal(err)
		}
	}
}
