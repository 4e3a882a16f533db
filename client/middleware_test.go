package client_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func created(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, "order %s", body)
}

func TestARetryIsReplayed(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			h := w.Header()
			h.Set("Content-Type", "text/x-order")
			h.Set("Location", "/orders/1")
			h["Link"] = []string{"</a>", "</b>"}
			h.Set("Set-Cookie", "s=1")
			h.Set("X-Request-Id", "7")
			h.Set("ETag", `"v1"`)
			created(w, r)
			h.Set("Vary", "too late")
		})
		first := s.post("replay", "a").is(201, "order a", false)
		first.has("Set-Cookie", "s=1").has("X-Request-Id", "7").has("Idempotency-Key", "replay").has("Idempotency-TTL", "86400").has("Content-Length", "7")
		for _, spelling := range []string{"replay", `"replay"`} {
			again := s.post(spelling, "a").is(201, "order a", true)
			again.has("Content-Type", "text/x-order").has("Location", "/orders/1").has("Link", "</a>|</b>").has("Etag", `"v1"`).has("Content-Length", "7")
			again.has("Set-Cookie", "").has("X-Request-Id", "").has("Vary", "").has("Idempotency-Key", spelling)
			if again.header.Get("Idempotency-TTL") == "" {
				t.Error("a replay does not say how long it is kept")
			}
		}
		s.ran(1)
		s.post("replay", "b").refused(422, client.ErrKeyReused)
		s.post("replay", "a", "Content-Type: text/plain").refused(422, client.ErrKeyReused)
		s.ran(1)
	})
}

func TestWhatIsReplayedIsWhatWasSent(t *testing.T) {
	tests := map[string]struct {
		h      http.HandlerFunc
		status int
		body   string
	}{
		"only a status":      {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(200) }, 200, ""},
		"no content":         {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(204) }, 204, ""},
		"not modified":       {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(304) }, 304, ""},
		"a type to be found": {func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "<html>") }, 200, "<html>"},
		"in two pieces":      {func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "<"); io.WriteString(w, "html>") }, 200, "<html>"},
		"no type": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header()["Content-Type"] = nil
			io.WriteString(w, "<html>")
		}, 200, "<html>"},
		"not UTF-8":     {func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte{0xff, 0}) }, 200, "\xff\x00"},
		"client error":  {func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", http.StatusBadRequest) }, 400, "no\n"},
		"server error":  {func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "oh", http.StatusInternalServerError) }, 500, "oh\n"},
		"503 as it is":  {func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "oh", http.StatusServiceUnavailable) }, 503, "oh\n"},
		"interim first": {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(103); w.WriteHeader(201) }, 201, ""},
		"newline in a header": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Location", " /a\r\nX: y ")
			w.WriteHeader(201)
		}, 201, ""},
		"a header past its methods": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header()["ETag"] = []string{`"v1"`}
			w.WriteHeader(201)
		}, 201, ""},
		"a declared length": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "2")
			io.WriteString(w, "ab")
			if _, err := io.WriteString(w, "c"); err != http.ErrContentLength {
				panic("more than was declared is taken")
			}
		}, 200, "ab"},
		"compressed": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Encoding", "gzip")
			w.Write([]byte{0x1f, 0x8b, 8})
		}, 200, "\x1f\x8b\x08"},
	}
	for name, tt := range tests {
		virtual.Run(t, name, func(t *testing.T) {
			s := serve(t, tt.h)
			key := "what-" + strings.ReplaceAll(name, " ", "-")
			first := s.post(key, "", "Accept-Encoding: gzip").is(tt.status, tt.body, false)
			again := s.post(key, "", "Accept-Encoding: gzip").is(tt.status, tt.body, true)
			for _, name := range []string{"Content-Type", "Content-Encoding", "Content-Length", "Location", "Etag"} {
				again.has(name, strings.Join(first.header.Values(name), "|"))
			}
			s.ran(1)
		})
	}
}

func TestAHandlerThatWritesNothingHasAnUnknownOutcome(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var handlersWriter http.ResponseWriter
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			handlersWriter = w
			w.Header().Set("X-Order", "7")
			if outcome := r.Header.Get("Outcome"); outcome != "" {
				w.Header().Set("Onced-Outcome", outcome)
			}
		})
		s.post("silent", "a").is(200, "", false).has("X-Order", "7")
		s.post("silent", "a").refused(409, client.ErrOutcomeUnknown)

		likeEcho := &service{t: t, http: virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			s.http.Config.Handler.ServeHTTP(w, r)
			http.Error(handlersWriter, "declined", http.StatusPaymentRequired)
		}))}
		likeEcho.post("late", "a").is(402, "declined\n", false).has("X-Order", "7").has("X-Content-Type-Options", "nosniff")
		s.post("late", "a").refused(409, client.ErrOutcomeUnknown)
		for range 2 {
			likeEcho.post("nothing-done", "a", "Outcome: none").is(402, "declined\n", false).has("Onced-Outcome", "")
		}
		s.ran(4)
	})
}

func TestAReplayHasTheHandlersOwnHeaders(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Payment-Id", "pay_7")
			w.Header().Set("X-Plan", "pro")
			w.Header()["X-Too-Many"] = make([]string, 300)
			w.Header().Set("X-Too-Long", strings.Repeat("\xfc", 30<<10)) // once it is escaped
			created(w, r)
		})
		outer := &service{t: t, http: virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Served-By", r.Header.Get("Instance"))
			w.Header().Set("X-Plan", "free")
			s.http.Config.Handler.ServeHTTP(w, r)
		}))}
		outer.post("own", "a", "Instance: 1").is(201, "order a", false)
		outer.post("own", "a", "Instance: 2").is(201, "order a", true).has("X-Payment-Id", "pay_7").has("X-Plan", "pro").has("X-Served-By", "2")
	})
}

func TestAMisspeltOutcomeIsUnknown(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Onced-Outcome", r.Header.Get("Outcome"))
			created(w, r)
		})
		s.post("misspelt", "a", "Outcome: pendng").refused(504, client.ErrOutcomeUnknown)
		s.post("misspelt", "a").refused(409, client.ErrOutcomeUnknown)
		s.post("empty", "a").is(201, "order a", false)
		s.post("empty", "a").is(201, "order a", true)
		s.ran(2)
	})
}

func TestWhatPassesThrough(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if _, ok := client.ClaimFromContext(r.Context()); ok {
				t.Error("there is a claim")
			}
			if _, ok := w.(http.Flusher); !ok {
				t.Error("the writer is not the server's own")
			}
			created(w, r)
		})
		for range 2 {
			s.post("", "a").is(201, "order a", false)
			s.send(http.MethodGet, "pass", "").is(201, "order ", false)
			s.send(http.MethodPut, "pass", "a").is(201, "order a", false).has("Idempotency-Key", "")
		}
		s.ran(6)
	})
}

func TestPatchAndOtherMethods(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, created)
		s.send(http.MethodPatch, "patch", "a").is(201, "order a", false)
		s.send(http.MethodPatch, "patch", "a").is(201, "order a", true)
		s.post("patch", "a").refused(422, client.ErrKeyReused)
		s = serve(t, created, func(cfg *client.MiddlewareConfig) { cfg.Methods = []string{http.MethodPut} })
		s.send(http.MethodPut, "put", "a").is(201, "order a", false)
		s.send(http.MethodPut, "put", "a").is(201, "order a", true)
	})
}

func TestWhatIsRefusedClaimsNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, created, func(cfg *client.MiddlewareConfig) { cfg.KeyRequired, cfg.MaxBody = true, 10 })
		s.post("", "a").refused(400, client.ErrKeyMissing)
		s.post("a,b", "a").refused(400, client.ErrKeyInvalid)
		s.post("undefined", "a").refused(400, client.ErrKeyInvalid)
		s.post("null", "a").refused(400, client.ErrKeyInvalid)
		s.post(`"a`, "a").refused(400, client.ErrKeyInvalid)
		s.post(strings.Repeat("k", 256), "a").refused(400, client.ErrKeyInvalid)
		s.post("refused", "a", "Idempotency-Key: refused").refused(400, client.ErrKeyInvalid)
		s.post("refused", "a", "Cookie: session=1").refused(400, client.ErrNamespaceRequired)
		s.post("refused", "12345678901").refused(413, client.ErrTooLarge)
		req, err := http.NewRequestWithContext(patient(t), http.MethodPost, s.http.URL+"/orders", io.MultiReader(strings.NewReader("12345678901")))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Idempotency-Key", "refused")
		s.do(req).refused(413, client.ErrTooLarge)
		s.sendRaw("POST /orders HTTP/1.1\r\nHost: h\r\nIdempotency-Key: refused\r\nContent-Length: 9\r\n\r\nhalf").refused(400, client.ErrBadRequest)
		s.sendRaw("POST /orders HTTP/1.1\r\nHost: h\r\nIdempotency-Key: refused\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n").refused(400, client.ErrBadRequest)
		s.ran(0)
		s.post("refused", "1234567890").is(201, "order 1234567890", false)
		s.ran(1)
	})
}

// TestARunOutlastsItsClient has one client that closes its sending side before the handler ends,
// and one that closes the connection. It uses real TCP.
func TestARunOutlastsItsClient(t *testing.T) {
	var asked sync.Map // by key, the context of the first request, as net/http created it
	s := serveOn(t, dial(t, shared(), noNodeTimeout), func(w http.ResponseWriter, r *http.Request) {
		ctx, _ := asked.Load(r.Header.Get("Idempotency-Key"))
		<-ctx.(context.Context).Done()
		if r.Context().Err() == nil {
			created(w, r)
		}
	}, func(cfg *client.MiddlewareConfig) {
		cfg.Lease, cfg.ClaimTimeout = time.Hour, patience
		cfg.Namespace = func(r *http.Request) (string, error) {
			asked.LoadOrStore(r.Header.Get("Idempotency-Key"), r.Context())
			return "default", nil
		}
	})
	const request = "POST /orders HTTP/1.1\r\nHost: h\r\nIdempotency-Key: %s\r\nContent-Length: 1\r\n\r\na"
	s.sendRaw(fmt.Sprintf(request, "half")).is(201, "order a", false)
	s.connect(fmt.Sprintf(request, "gone")).Close()
	eventually.True(t, "the run", func() bool { return s.runs.Load() == 2 })
	s.post("gone", "a", "Prefer: wait=30").is(201, "order a", true)
	s.ran(2)
}

// connect opens a connection and sends bytes.
func (s *service) connect(request string) net.Conn {
	s.t.Helper()
	conn, err := virtual.Dial(s.t.Context(), s.http.Listener.Addr().String())
	if err != nil {
		s.t.Fatal(err)
	}
	_ = conn.SetDeadline(time.Now().Add(patience))
	if _, err := io.WriteString(conn, request); err != nil {
		s.t.Fatal(err)
	}
	return conn
}

// sendRaw sends bytes, ends the sending side, and reads the response.
func (s *service) sendRaw(request string) *got {
	s.t.Helper()
	conn := s.connect(request)
	defer conn.Close()
	if err := conn.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
		s.t.Fatal(err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return &got{s.t, resp.StatusCode, resp.Header, string(body), err}
}

func TestABodyThatIsTooSlowMayBeSentAgain(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, created)
		impatient := virtual.NewUnstartedServer(t, s.http.Config.Handler)
		impatient.Config.ReadTimeout = 50 * time.Millisecond
		impatient.Start()
		body, end := io.Pipe()
		defer end.Close()
		req, err := http.NewRequestWithContext(patient(t), http.MethodPost, impatient.URL+"/orders", body)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Idempotency-Key", "slow")
		if g := s.do(req).refused(408, client.ErrRequestTimeout); !strings.Contains(g.body, `"retryable":true`) {
			t.Errorf("the response is %s", g.body)
		}
		s.post("slow", "a").is(201, "order a", false)
		s.ran(1)
	})
}

func TestANamespaceHasItsOwnKeys(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Header.Get("Authorization")) })
		for _, replayed := range []bool{false, true} {
			for _, who := range []string{"Bearer a", "Bearer b", ""} {
				s.post("tenant", "", "Authorization: "+who).is(200, who, replayed)
			}
		}
		s.ran(3)
		s = serve(t, created, func(cfg *client.MiddlewareConfig) {
			cfg.Namespace = func(r *http.Request) (string, error) { return r.Header.Get("X-Tenant"), nil }
		})
		s.post("tenant", "a").refused(400, client.ErrNamespaceRequired)
		s.post("tenant", "a", "X-Tenant: 1", "Cookie: a=b").is(201, "order a", false)
		s.post("tenant", "b", "X-Tenant: 2").is(201, "order b", false)
		s.ran(2)
	})
}

func TestAuthorizationNamespaceRefusesGuests(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const basic, random = "Authorization: Basic dHJhZGU6b3Blbg==", "6f1c2a9e-77b0-4c3d-9a55-0d2b1e7c8f34"
		strict := serve(t, created, func(cfg *client.MiddlewareConfig) { cfg.Namespace = client.AuthorizationNamespace })
		lenient := serve(t, created, func(cfg *client.MiddlewareConfig) { cfg.Namespace = withGuests })
		for _, key := range []string{"order-1", random} {
			strict.post(key, "a").refused(400, client.ErrNamespaceRequired)
			strict.post(key, "a", "X-Api-Key: ann").refused(400, client.ErrNamespaceRequired)
			strict.post(key, "a", basic, "Cookie: theme=dark").is(201, "order a", false)
			lenient.post(key, "a", basic).is(201, "order a", true)
			lenient.post(key, "a").is(201, "order a", false)
		}
		strict.ran(2)
	})
}

func TestAFingerprintOfOnesOwn(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, created, func(cfg *client.MiddlewareConfig) {
			cfg.Fingerprint = func(_ *http.Request, body []byte) string { return strings.ToLower(string(body)) }
		})
		s.post("own", "a").is(201, "order a", false)
		s.post("own", "A").is(201, "order a", true)
		s.post("own", "b").refused(422, client.ErrKeyReused)
	})
}

func TestTheHandlerKnowsItsClaim(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var claims []client.Claim
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			claim, ok := client.ClaimFromContext(r.Context())
			if !ok {
				t.Error("there is no claim")
			}
			claims = append(claims, claim)
			panic("again")
		}, func(cfg *client.MiddlewareConfig) { cfg.OnLapse = client.Retry })
		s.post("claim", "a").refused(504, client.ErrOutcomeUnknown)
		s.post("claim", "a").refused(504, client.ErrOutcomeUnknown)
		s.ran(2)
		if claims[0].Attempt != 1 || claims[1].Attempt != 2 || claims[1].Fence <= claims[0].Fence || claims[0].Fence == 0 {
			t.Errorf("the claims are %+v", claims)
		}
	})
}

// TestOneRunOfManyClients sends one key fifty times to two servers at once.
func TestOneRunOfManyClients(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		released, release := gate(t)
		h := func(w http.ResponseWriter, r *http.Request) {
			<-released
			created(w, r)
		}
		one, two := serve(t, h), serve(t, h)
		var wg sync.WaitGroup
		t.Cleanup(wg.Wait)
		var mu sync.Mutex
		first := 0
		for i := range 50 {
			s := []*service{one, two}[i%2]
			wg.Go(func() {
				g := s.post("many", "a", "Prefer: wait=30")
				if g.status != 201 || g.body != "order a" || g.header.Get("Preference-Applied") != "wait=30" {
					t.Errorf("the response is %d %q %v, %v", g.status, g.body, g.err, g.header)
				}
				mu.Lock()
				defer mu.Unlock()
				if g.header.Get("Idempotent-Replayed") == "" {
					first++
				}
			})
		}
		eventually.True(t, "the first run", func() bool { return one.runs.Load()+two.runs.Load() > 0 })
		g := one.post("many", "a").refused(409, client.ErrInProgress)
		if g.header.Get("Retry-After") == "" || g.header.Get("Retry-After") == "0" {
			t.Errorf("Retry-After is %q", g.header.Get("Retry-After"))
		}
		one.post("many", "b").refused(422, client.ErrKeyReused)
		release()
		wg.Wait()
		if runs := one.runs.Load() + two.runs.Load(); runs != 1 || first != 1 {
			t.Errorf("it ran %d times, and %d responses are not replays", runs, first)
		}
	})
}

func TestAClientThatHangsUpCancelsNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		released, release := gate(t)
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			<-released
			if err := r.Context().Err(); err != nil {
				t.Errorf("the context ended: %v", err)
			}
			created(w, r)
		})
		ctx, cancel := context.WithCancel(patient(t))
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.http.URL+"/orders", strings.NewReader("a"))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Idempotency-Key", "hang-up")
		gone := make(chan *got, 1)
		go func() { gone <- s.do(req) }()
		eventually.True(t, "the run", func() bool { return s.runs.Load() > 0 })
		cancel()
		if g := <-gone; g.err == nil {
			t.Errorf("the client that hung up saw %+v", g)
		}
		release()
		s.post("hang-up", "a", "Prefer: wait=30").is(201, "order a", true)
		s.ran(1)
	})
}

func TestMiddlewareConfigurationsThatAreRefused(t *testing.T) {
	for name, cfg := range map[string]client.MiddlewareConfig{
		"Settle alone":        {Settle: func(context.Context, client.Claim) (*client.Response, error) { return nil, nil }},
		"Route alone":         {Route: "charges"},
		"a safe method":       {Methods: []string{"POST", "GET"}},
		"a method in letters": {Methods: []string{"post"}},
		"a short lease":       {Lease: time.Millisecond},
		"a long TTL":          {TTL: 1000 * time.Hour},
		"a policy":            {OnLapse: "odd"},
		"a negative size":     {MaxBody: -1},
		"a negative response": {MaxResponse: -1},
		"a negative limit":    {HandlerTimeout: -1},
		"a negative wait":     {MaxWait: -1},
		"a negative claim":    {ClaimTimeout: -1},
	} {
		t.Run(name, func(t *testing.T) {
			cfg.Namespace = oneUser
			if cfg.Validate() == nil {
				t.Error("it is valid")
			}
			defer func() {
				if recover() == nil {
					t.Error("it is used")
				}
			}()
			client.Middleware(dial(t, shared()), cfg)
		})
	}
}

func TestNamespaceIsRequired(t *testing.T) {
	c := dial(t, []string{"127.0.0.1:1"})
	for name, use := range map[string]func(client.MiddlewareConfig){
		"Middleware":    func(cfg client.MiddlewareConfig) { client.Middleware(c, cfg) },
		"CancelHandler": func(cfg client.MiddlewareConfig) { client.CancelHandler(c, cfg) },
	} {
		t.Run(name, func(t *testing.T) {
			use(client.MiddlewareConfig{Namespace: oneUser})
			defer func() {
				if said := fmt.Sprint(recover()); !strings.Contains(said, "Namespace is nil") || !strings.Contains(said, "client.AuthorizationNamespace") {
					t.Errorf("without Namespace, the panic is %s", said)
				}
			}()
			use(client.MiddlewareConfig{})
		})
	}
}
