package client_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

// TestARefusedTokenIsReadAgain has a node that accepts only one token, as after a rotation.
func TestARefusedTokenIsReadAgain(t *testing.T) {
	var valid atomic.Pointer[string]
	var asked atomic.Int32
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.Header.Get("Authorization") != "Bearer "+*valid.Load() {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusUnauthorized)
			_, _ = w.Write([]byte(`{"type":"urn:onced:unauthenticated","status":401}`))
			return
		}
		w.WriteHeader(http.StatusNoContent)
	}))
	defer s.Close()
	file := filepath.Join(t.TempDir(), "token")
	takes := func(token string) { valid.Store(&token) }
	write := func(token string) {
		if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("first")
	takes("first")
	c, err := client.New(client.Config{Nodes: []string{s.URL}, TokenFile: file})
	if err != nil {
		t.Fatal(err)
	}
	defer c.CloseIdleConnections()
	wants := func(requests int32, fault error) {
		t.Helper()
		asked.Store(0)
		err := c.Release(patient(t), "k", 1)
		if !errors.Is(err, fault) || (fault == nil) != (err == nil) || asked.Load() != requests {
			t.Errorf("after %d requests: %v, want %d and %v", asked.Load(), err, requests, fault)
		}
	}
	wants(1, nil)
	write("second")
	wants(1, nil)
	takes("second")
	wants(2, nil)
	wants(1, nil)
	takes("third")
	wants(1, client.ErrUnauthenticated)
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	wants(1, fs.ErrNotExist)
	write("third")
	wants(2, nil)
}

func TestATokenInPlainTextIsRefused(t *testing.T) {
	for _, tc := range []struct {
		cfg     client.Config
		refused bool
	}{
		{client.Config{Nodes: []string{"127.0.0.1:8001", "192.0.2.1:8001"}, Token: "secret"}, true},
		{client.Config{Nodes: []string{"http://n1:8001"}, Token: "secret"}, true},
		{client.Config{Nodes: []string{"127.example.com:8001"}, Token: "secret"}, true},
		{client.Config{Nodes: []string{"n1:8001"}, Token: "secret", RootCAs: x509.NewCertPool()}, false},
		{client.Config{Nodes: []string{"http://n1:8001"}, Token: "secret", Insecure: true}, false},
		{client.Config{Nodes: []string{"http://n1:8001"}}, false},
		{client.Config{Nodes: []string{"https://n1:8001", "127.0.0.1:8001", "[::1]:8001", "localhost:8001"}, Token: "secret"}, false},
	} {
		_, err := client.New(tc.cfg) // it connects to no node
		if said := fmt.Sprint(err); (err != nil) != tc.refused || strings.Contains(said, "Insecure") != tc.refused || strings.Contains(said, "secret") {
			t.Errorf("%v: %v, want a refusal: %t", tc.cfg.Nodes, err, tc.refused)
		}
	}
}

// refusedResult does work during which the token "old" is replaced by "new", but not yet in its file.
func refusedResult(t *testing.T, key string) (c *client.Client, updateFile func()) {
	file, next := filepath.Join(t.TempDir(), "token"), virtual.Transport(t)
	write := func(token string) {
		if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
			t.Error(err)
		}
	}
	write("old")
	var rotated atomic.Bool
	c = dialOwn(t, func(cfg *client.Config) { cfg.TokenFile = file }, sendsWith(func(r *http.Request) (*http.Response, error) {
		if rotated.Load() && r.Header.Get("Authorization") != "Bearer new" {
			body := strings.NewReader(`{"type":"urn:onced:unauthenticated","status":401}`)
			return &http.Response{StatusCode: http.StatusUnauthorized, Body: io.NopCloser(body)}, nil
		}
		r = r.Clone(r.Context())
		r.Header.Del("Authorization")
		return next.RoundTrip(r)
	}))
	if err := c.Do(t.Context(), key, func(context.Context, client.Claim) error { rotated.Store(true); return nil }); !rotated.Load() {
		t.Fatal(err)
	}
	return c, func() { write("new") }
}

func TestAResultOutlastsARefusedToken(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		for _, delay := range []time.Duration{0, time.Minute} {
			key := fmt.Sprint("order-", delay)
			c, updateFile := refusedResult(t, key)
			time.Sleep(delay)
			updateFile()
			time.Sleep(2 * time.Second)
			if err := c.Do(t.Context(), key, returning(errors.New("it ran again"))); err != nil {
				t.Errorf("the file got the new token %v after the 401, and the result is lost: %v", delay, err)
			}
		}
	})
}

func TestShutdownDoesNotWaitForARevokedToken(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := refusedResult(t, "order")
		began := time.Now()
		if _ = c.Shutdown(t.Context()); time.Since(began) > 10*time.Second {
			t.Errorf("with a revoked token, Shutdown took %v", time.Since(began))
		}
	})
}
