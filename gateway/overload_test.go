package gateway

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/shed"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// refusesOnce is a cluster whose first claim fails with refusal.
type refusesOnce struct {
	Cluster
	refusal  error
	commands atomic.Int64
}

func (c *refusesOnce) Begin(ctx context.Context, m *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	if c.commands.Add(1) == 1 {
		return nil, c.refusal
	}
	return c.Cluster.Begin(ctx, m, wait)
}

func (c *refusesOnce) Propose(ctx context.Context, m *fsm.Command) (*fsm.Outcome, error) {
	c.commands.Add(1)
	return c.Cluster.Propose(ctx, m)
}

// failureLog counts the lines about failed requests.
type failureLog struct{ lines atomic.Int64 }

func (l *failureLog) Write(b []byte) (int, error) {
	if strings.Contains(string(b), "gateway request failed") {
		l.lines.Add(1)
	}
	return len(b), nil
}

func TestAnOverloadReachesTheClientWithItsRetryAfter(t *testing.T) {
	t.Parallel()
	relayed := *protocol.Overloaded
	relayed.RetryAfter = 7
	for name, refusal := range map[string]error{"in a node": &shed.Refusal{RetryAfter: 7 * time.Second}, "in a sidecar": &relayed} {
		virtual.Run(t, name, func(t *testing.T) {
			registry, log, cluster := prometheus.NewRegistry(), new(failureLog), &refusesOnce{refusal: refusal}
			g := startRig(t, 1, func(c *Config) {
				cluster.Cluster = c.Cluster
				c.Cluster, c.Metrics, c.Log = cluster, registry, slog.New(slog.NewTextHandler(log, nil))
			})
			request := post("/status/200", "k", "x", "Prefer", "wait=30")
			g.send(0, request).wantsProblem(503, "overloaded").wantsHeader("Retry-After", "7")
			eventually.True(t, "the refusal to be counted", func() bool {
				return samples(t, registry)["onced_gateway_requests_total overloaded default"] == 1
			})
			time.Sleep(7 * time.Second)
			if cluster.commands.Load() != 1 || log.lines.Load() > 0 {
				t.Errorf("the refusal took %d commands, and %d lines of the log", cluster.commands.Load(), log.lines.Load())
			}
			g.send(0, request).wants(200).first()
			g.upstream.wantsHits(1)
		})
	}
}
