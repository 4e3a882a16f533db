package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	gorilla "github.com/gorilla/mux"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestACancelledRequestNeverRuns(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		// The spelling of the credential has the request claim two keys.
		for name, credential := range map[string]string{"usual": "Bearer t", "unusual": "bearer  t"} {
			s := serve(t, created)
			cancel := canceller(t)
			key := "cancel-" + name
			cancel(key, "Authorization: Bearer t").is(200, `{"state":"cancelled"}`+"\n", false)
			s.post(key, "a", "Authorization: "+credential).refused(409, client.ErrCancelled).has("Idempotent-Replayed", "true")
			s.ran(0)
			s.post(key+"-done", "a", "Authorization: "+credential).is(201, "order a", false)
			cancel(key+"-done", "Authorization: "+credential).refused(409, client.ErrCompleted)
			s.post(key+"-done", "a", "Authorization: "+credential).is(201, "order a", true)
			cancel(key+"-anyone").refused(400, client.ErrNamespaceRequired)
		}
	})
}

func TestARunningRequestCannotBeCancelled(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var refused *got
		cancel := canceller(t)
		serve(t, func(w http.ResponseWriter, r *http.Request) {
			refused = cancel("cancel-running", "Authorization: Bearer t")
			created(w, r)
		}).post("cancel-running", "a", "Authorization: Bearer t").is(201, "order a", false)
		if refused.refused(409, client.ErrInProgress); !strings.Contains(refused.body, "cannot be cancelled now") {
			t.Errorf("the problem is %s", refused.body)
		}
	})
}

// canceller returns a function that cancels keys of the services in this file.
func canceller(t *testing.T) func(key string, header ...string) *got {
	t.Helper()
	at := &service{t: t, http: virtual.NewServer(t, client.CancelHandler(dialOwn(t), client.MiddlewareConfig{Namespace: client.AuthorizationNamespace}))}
	return func(key string, header ...string) *got {
		return at.post(key, `{"method":"POST","path":"/orders"}`, header...)
	}
}

func TestTheSamePurchaseUnderAnotherKey(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		same := func(r *http.Request, body []byte) string { return strings.TrimPrefix(string(body), "guest") }
		var earlier string
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if claim, _ := client.ClaimFromContext(r.Context()); claim.SameAs != nil {
				earlier = claim.SameAs.Operation
			}
			created(w, r)
		}, func(cfg *client.MiddlewareConfig) { cfg.Same, cfg.RefuseSame = same, true })
		s.post("same-1", "shoes").is(201, "order shoes", false)
		refused := s.post("same-2", "shoes").refused(409, client.ErrSameRequest).has("Idempotent-Replayed", "")
		s.post("same-2", "shoes").refused(409, client.ErrSameRequest).has("Idempotent-Replayed", "true")
		s.post("same-3", "shoes", "Authorization: another customer").is(201, "order shoes", false)
		s.post("same-4", "guest").is(201, "order guest", false)
		s.post("same-5", "guest").is(201, "order guest", false)
		s.ran(4)
		var p struct{ Operation string }
		if err := json.Unmarshal([]byte(refused.body), &p); err != nil || p.Operation == "" || earlier != "" {
			t.Fatalf("the problem is %s, and a handler got %q", refused.body, earlier)
		}
		s.post("same-2", "shoes", "Onced-Allow-Same: "+p.Operation).is(201, "order shoes", false)
		if s.ran(5); earlier != p.Operation {
			t.Errorf("the handler got %q, want %q", earlier, p.Operation)
		}
	})
}

func TestTheMiddlewareKnowsWhichResponsesSayTryAgain(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			status, outcome, said := strings.Cut(r.Header.Get("Respond"), " ")
			if said {
				w.Header().Set("Onced-Outcome", outcome)
			}
			w.Header().Set("HX-Redirect", "/thanks")
			code, _ := strconv.Atoi(status)
			w.WriteHeader(code)
		}, func(cfg *client.MiddlewareConfig) {
			cfg.OnLapse, cfg.RefuseSame = client.Retry, true
			cfg.Same = func(_ *http.Request, body []byte) string { return string(body) }
		})
		s.post("again-1", "boots", "Respond: 401").is(401, "", false)
		s.post("again-1", "boots", "Respond: 200 none").is(200, "", false).has("Onced-Outcome", "")
		s.post("again-1", "boots", "Respond: 409").is(409, "", false)
		s.post("again-1", "boots", "Respond: 201").is(409, "", true).has("HX-Redirect", "/thanks")

		s.post("again-2", "hats", "Respond: 500").is(500, "", false)
		s.post("again-2", "hats", "Respond: 409").is(409, "", false)
		s.post("again-3", "hats", "Respond: 201").refused(409, client.ErrSameRequest)
		s.post("again-2", "hats", "Respond: 201 pending").refused(504, client.ErrOutcomeUnknown)
		s.post("again-2", "hats", "Respond: 201").is(201, "", false)
	})
}

func TestAStatusOfSettleThatSaysTryAgainFreesTheKey(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			status, _ := strconv.Atoi(r.Header.Get("Respond"))
			w.WriteHeader(status)
		}, func(cfg *client.MiddlewareConfig) {
			cfg.Route, cfg.SettleContext = "settled-401", t.Context()
			cfg.Settle = func(context.Context, client.Claim) (*client.Response, error) {
				return &client.Response{Status: 401}, nil
			}
		})
		s.post("settled-401", "a", "Respond: 408").refused(504, client.ErrOutcomeUnknown)
		s.post("settled-401", "a", "Respond: 201").is(201, "", false)
	})
}

// delegating is an error whose Is searches its cause, as those of some libraries do.
type delegating struct{ cause error }

func (d delegating) Error() string        { return d.cause.Error() }
func (d delegating) Is(target error) bool { return errors.Is(d.cause, target) }
func (d delegating) As(target any) bool   { return errors.As(d.cause, target) }

func TestNothingDoneOfAnotherKeyFreesNoKeyThroughAWrapper(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		err := c.Do(patient(t), "wrapped-order", func(ctx context.Context, _ client.Claim) error {
			return delegating{c.Do(ctx, "wrapped-mail", func(context.Context, client.Claim) error { return client.ErrNothingDone })}
		})
		if !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Errorf("the error is %v", err)
		}
	})
}

func TestACancellationFindsItsRequestOrFails(t *testing.T) {
	const path = "/api/accounts/7/charges"
	for name, tt := range map[string]struct {
		account func(*http.Request) string
		late    int // the response to a cancellation after the charge
	}{
		"user":       {func(*http.Request) string { return "" }, 409},
		"RequestURI": {func(r *http.Request) string { return strings.Split(r.RequestURI, "/")[3] }, 409},
		"PathValue":  {func(r *http.Request) string { return r.PathValue("account") }, 500},
		"Pattern":    {func(r *http.Request) string { return strings.Split(r.Pattern+"{", "{")[1] }, 500},
		"stripped":   {func(r *http.Request) string { return r.URL.Path }, 500},
		"query":      {func(r *http.Request) string { return r.URL.Query().Get("account") }, 500},
		"gorilla":    {func(r *http.Request) string { return gorilla.Vars(r)["account"] }, 500},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			cfg := client.MiddlewareConfig{Log: slog.New(slog.DiscardHandler), Namespace: func(r *http.Request) (string, error) {
				return userID(r.Context()) + name + tt.account(r), nil
			}}
			charges := 0
			charge := client.Middleware(dialOwn(t), cfg)(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				charges++
				w.WriteHeader(http.StatusCreated)
			}))
			vars, api, all := gorilla.NewRouter(), http.NewServeMux(), http.NewServeMux()
			if name == "gorilla" {
				vars.Handle("/accounts/{account}/charges", charge)
				charge = vars
			}
			api.Handle("POST /accounts/{account}/charges", charge)
			all.Handle("/api/", http.StripPrefix("/api", api))
			all.Handle("POST /.well-known/onced/cancel", client.CancelHandler(dialOwn(t), cfg))
			post := func(key, target, body string, want int) {
				t.Helper()
				r, w := httptest.NewRequest(http.MethodPost, target, strings.NewReader(body)), httptest.NewRecorder()
				r.Header.Set("Idempotency-Key", key)
				if authenticate(all).ServeHTTP(w, r); w.Code != want {
					t.Errorf("%s with the key %s: %d %s, want %d", target, key, w.Code, w.Body, want)
				}
			}
			pay := func(key string, want int) { t.Helper(); post(key, path+"?account=7", "{}", want) }
			cancel := func(key string, want int) {
				t.Helper()
				post(key, "/.well-known/onced/cancel", `{"path":"`+path+`"}`, want)
			}
			pay("paid", 201)
			cancel("paid", tt.late)
			pay("paid", 201)
			cancel("cancelled", 200)
			pay("cancelled", 409)
			pay("cancelled", 409)
			if charges != 1 {
				t.Errorf("%d charges, want 1", charges)
			}
		})
	}
}

func TestTheRequestOfAnotherMiddlewareIsNotReportedAsCancelled(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, mux := dialOwn(t), http.NewServeMux()
		for _, name := range []string{"charges", "refunds"} {
			cfg := client.MiddlewareConfig{Log: slog.New(slog.DiscardHandler), Namespace: func(*http.Request) (string, error) { return t.Name() + name, nil }}
			mux.Handle("POST /"+name, client.Middleware(c, cfg)(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) })))
			if name == "charges" {
				mux.Handle("POST /.well-known/onced/cancel", client.CancelHandler(c, cfg))
			}
		}
		for _, step := range []struct {
			key, path, body string
			want            int
		}{
			{"made", "/refunds", "{}", 201},
			{"made", "/.well-known/onced/cancel", `{"path":"/refunds"}`, 500},
			{"late", "/.well-known/onced/cancel", `{"path":"/refunds"}`, 200},
			{"late", "/refunds", "{}", 409},
			{"paid", "/charges", "{}", 201},
			{"paid", "/.well-known/onced/cancel", `{"path":"/charges"}`, 409},
		} {
			r, w := httptest.NewRequest(http.MethodPost, step.path, strings.NewReader(step.body)), httptest.NewRecorder()
			r.Header.Set("Idempotency-Key", step.key)
			if mux.ServeHTTP(w, r); w.Code != step.want {
				t.Errorf("%+v: %d %s", step, w.Code, w.Body)
			}
		}
	})
}
