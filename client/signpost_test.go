package client_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	gorilla "github.com/gorilla/mux"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestACancellationFindsItsRequestOrFails(t *testing.T) {
	const path = "/api/accounts/7/charges"
	for name, tt := range map[string]struct {
		account func(*http.Request) string
		late    int // the answer to a cancellation after the charge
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
