package client_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/virtual"
)

// TestTheSameRequestIsRecognisedHoweverItIsSpelt uses the same cases as the gateway, so that both
// recognise the same requests.
func TestTheSameRequestIsRecognisedHoweverItIsSpelt(t *testing.T) {
	text, err := os.ReadFile("../gateway/testdata/spellings.json")
	if err != nil {
		t.Fatal(err)
	}
	var spellings []struct {
		Name         string
		First, Retry struct {
			Headers map[string]string
			Body    string
		}
		Result string
	}
	if err := json.Unmarshal(text, &spellings); err != nil || len(spellings) == 0 {
		t.Fatalf("%d spellings, %v", len(spellings), err)
	}
	for i, c := range spellings {
		virtual.Run(t, c.Name, func(t *testing.T) {
			s := serve(t, created)
			key := fmt.Sprint("spelling-", i)
			headers := func(all map[string]string) (list []string) {
				for name, value := range all {
					list = append(list, name+": "+value)
				}
				return list
			}
			s.post(key, c.First.Body, headers(c.First.Headers)...).is(201, "order "+c.First.Body, false)
			switch retry := s.post(key, c.Retry.Body, headers(c.Retry.Headers)...); c.Result {
			case "replayed":
				retry.is(201, "order "+c.First.Body, true)
			case "reused":
				retry.refused(422, client.ErrKeyReused)
			case "run":
				retry.is(201, "order "+c.Retry.Body, false)
			default:
				t.Errorf("there is no result %q", c.Result)
			}
		})
	}
}

func TestACredentialInAnotherSpellingIsOneCaller(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		response := make(chan int, 1)
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			claim, _ := client.ClaimFromContext(r.Context())
			select {
			case status := <-response:
				w.WriteHeader(status)
			default:
				t.Error("the handler runs once too often")
			}
			fmt.Fprint(w, claim.Attempt)
		})
		const usual, lower = "Authorization: Bearer T", "Authorization: bearer T"
		response <- 429
		s.post("two", "", lower).is(429, "1", false)
		response <- 408
		s.post("two", "", lower).refused(504, client.ErrOutcomeUnknown)
		s.post("two", "", lower).refused(409, client.ErrOutcomeUnknown)
		s.post("two", "", usual).refused(409, client.ErrOutcomeUnknown)
		s.ran(2)

		response <- 200
		s.post("one", "", usual).is(200, "1", false)
		s.post("one", "", lower).is(200, "1", true)
		s.post("one", "", lower).is(200, "1", true)
		s.post("one", "x", lower).refused(422, client.ErrKeyReused)
		s.ran(3)
	})
}

func TestAKeyIsTakenFromAnotherHeader(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, created, func(cfg *client.MiddlewareConfig) { cfg.KeyHeader, cfg.KeyRequired = "webhook-id", true })
		s.post("", "a", "Webhook-Id: msg_1").is(201, "order a", false).has("Idempotency-Key", "msg_1")
		s.post("", "a", `Webhook-Id: "msg_1"`).is(201, "order a", true)
		s.post("msg_1", "a").is(201, "order a", true)
		s.post("other", "a", "Webhook-Id: msg_1").is(201, "order a", true)
		s.post("", "a", "Webhook-Id: a b").refused(400, client.ErrKeyInvalid)
		s.post("", "a").refused(400, client.ErrKeyMissing)
		s.ran(1)
	})
}

// TestARetryMayBeginWhereItWasRedirected: the client follows a redirect, loses the response, and
// begins again at the old path.
func TestARetryMayBeginWhereItWasRedirected(t *testing.T) {
	for name, fingerprint := range map[string]func(*http.Request, []byte) string{
		"default": nil, "own": func(r *http.Request, body []byte) string { return r.URL.Path + string(body) },
	} {
		virtual.Run(t, name, func(t *testing.T) {
			s := serve(t, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/orders" {
					http.Redirect(w, r, "/orders/", http.StatusPermanentRedirect)
					return
				}
				created(w, r)
			}, func(cfg *client.MiddlewareConfig) { cfg.Fingerprint = fingerprint })
			key := "redirected-" + name
			s.post(key, "a").is(308, "", false)
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, s.http.URL+"/orders/", strings.NewReader("a"))
			req.Header.Set("Idempotency-Key", key)
			s.do(req).is(201, "order a", false)
			s.post(key, "a").is(201, "order a", true)
			s.post(key, "b").refused(422, client.ErrKeyReused)
			s.ran(2)
		})
	}
}

// TestAccountsOfOneCredentialHaveTheirOwnKeys is about platforms that act for several accounts.
func TestAccountsOfOneCredentialHaveTheirOwnKeys(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Header.Get("Stripe-Account")) }, func(cfg *client.MiddlewareConfig) {
			cfg.Namespace = func(r *http.Request) (string, error) {
				namespace, err := client.AuthorizationNamespace(r)
				if account := r.Header.Get("Stripe-Account"); account != "" {
					namespace += " account " + account
				}
				return namespace, err
			}
		})
		for _, replayed := range []bool{false, true} {
			for _, account := range []string{"a", "b", ""} {
				s.post("accounts", "", "Authorization: bearer T", "Stripe-Account: "+account).is(200, account, replayed)
			}
		}
		s.ran(3)
	})
}

// TestANamespaceOfTheServiceItselfMayKnowOneSpelling: the service's own function may accept only
// the unusual spelling.
func TestANamespaceOfTheServiceItselfMayKnowOneSpelling(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := serve(t, created, func(cfg *client.MiddlewareConfig) {
			cfg.Namespace = func(r *http.Request) (string, error) {
				token, found := strings.CutPrefix(r.Header.Get("Authorization"), "bearer ")
				if !found {
					return "", errors.New("no token")
				}
				return token, nil
			}
		})
		s.post("own-spelling", "a", "Authorization: bearer T").is(201, "order a", false)
		s.post("own-spelling", "a", "Authorization: bearer T").is(201, "order a", true)
		s.ran(1)
	})
}

// TestRecordsUnderTheFormerKeyCount stores records as earlier releases did for "bearer T".
func TestRecordsUnderTheFormerKeyCount(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const lower = "Authorization: bearer T"
		cfg := client.MiddlewareConfig{Namespace: client.AuthorizationNamespace, Route: "former", SettleContext: t.Context(), Settle: func(context.Context, client.Claim) (*client.Response, error) {
			return nil, client.ErrNothingDone
		}}
		s, c := serve(t, created, func(own *client.MiddlewareConfig) { *own = cfg }), newCaller(t)
		canceller := &service{t: t, http: virtual.NewServer(t, client.CancelHandler(c.c, cfg))}
		cancel := func(key string) *got { return canceller.post(key, `{"method":"POST","path":"/orders"}`, lower) }
		claim := func(key, method string) *client.Claim {
			r := httptest.NewRequest(http.MethodPost, "/orders", nil)
			r.Header.Set("Authorization", "bearer T")
			namespace, err := client.AuthorizationNamespace(r)
			c.ok("namespace", err)
			fingerprint := protocol.HashHex(client.RequestFingerprint(r, []byte("a")), sha256.Size)
			return c.granted(protocol.MiddlewareKey(namespace, key), client.ClaimOptions{Fingerprint: fingerprint, OnLapse: client.Block, Lease: time.Hour, Method: method})
		}

		old := claim("former", "")
		s.post("former", "a", lower).refused(409, client.ErrInProgress)
		cancel("former").refused(409, client.ErrInProgress)
		_, err := c.c.Fail(c.ctx, old.Key, old.Fence)
		c.ok("fail", err)
		s.post("former", "a", lower).refused(409, client.ErrOutcomeUnknown)
		cancel("former").refused(409, client.ErrOutcomeUnknown)
		c.completed(old.Key, old.Fence, responseWith(201, "of old"))
		s.post("former", "a", lower).is(201, "of old", true)
		s.post("former", "b", lower).refused(422, client.ErrKeyReused)
		cancel("former").refused(409, client.ErrCompleted)
		s.ran(0)

		// A later release claimed both keys, and died. Settle has freed today's key since.
		second := claim("both", http.MethodPost)
		_, err = c.c.Fail(c.ctx, second.Key, second.Fence)
		c.ok("fail", err)
		s.post("both", "a", lower).is(201, "order a", false)
	})
}
