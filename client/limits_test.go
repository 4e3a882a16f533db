package client_test

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

// Do must wait for the lease of another attempt, and then run its work.
func TestTheLargestValuesMeanNoLimit(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		cfg  client.Config
		wait time.Duration
	}{
		"Timeout":          {cfg: client.Config{Timeout: math.MaxInt64}},
		"NodeTimeout":      {cfg: client.Config{NodeTimeout: math.MaxInt64}},
		"MaxResponseBytes": {cfg: client.Config{MaxResponseBytes: math.MaxInt64}},
		"Wait":             {wait: math.MaxInt64},
		"Timeout and Wait": {client.Config{Timeout: math.MaxInt64}, math.MaxInt64},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			c := dialOwn(t, func(cfg *client.Config) { test.cfg.Nodes = cfg.Nodes; *cfg = test.cfg })
			other := client.ClaimOptions{Lease: 3 * time.Second, OnLapse: client.Retry}
			if _, err := c.Claim(t.Context(), "k", other); err != nil {
				t.Fatal(err)
			}
			ran := false
			work := func(context.Context, client.Claim) error { ran = true; return nil }
			if err := c.Do(t.Context(), "k", work, client.DoOptions{Wait: test.wait, OnLapse: client.Retry}); err != nil || !ran {
				t.Errorf("Do: %v; the work ran: %v", err, ran)
			}

			// Only a claim without a Lease gives a node the whole NodeTimeout.
			if _, err := c.Claim(t.Context(), "l", other); err != nil {
				t.Fatal(err)
			}
			began := time.Now()
			_, err := c.Claim(patient(t), "l", client.ClaimOptions{Wait: max(test.wait, time.Minute), OnLapse: client.Retry})
			if took := time.Since(began); err != nil || took > 2*other.Lease {
				t.Errorf("Claim: %v after %v", err, took)
			}
		})
	}
}

func TestTheLargestValuesMeanNoLimitInTheMiddleware(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*client.MiddlewareConfig){
		"sizes": func(cfg *client.MiddlewareConfig) { cfg.MaxBody, cfg.MaxResponse = math.MaxInt64, math.MaxInt },
		"times": func(cfg *client.MiddlewareConfig) {
			cfg.ClaimTimeout, cfg.HandlerTimeout, cfg.MaxWait = math.MaxInt64, math.MaxInt64, math.MaxInt64
		},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			s := serve(t, created, change)
			s.post("k", "a", "Prefer: wait=99999999999").is(201, "order a", false)
			s.post("k", "a").is(201, "order a", true)
		})
	}
}
