package remote

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAWrongTokenIsNotBlamedOnTheQuorum(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		node, trusted := startSecure(t, viaRequests)
		c := connect(t, []*testNode{node}, func(cfg *Config) {
			cfg.File, cfg.Token, cfg.Timeout = trusted, node.createToken("shop", fsm.Role_CLIENT), 100*time.Millisecond
		})
		_, err := c.Blocked(t.Context(), fsm.Key{}, 1)
		p := respond.ProblemOf(err)
		if !errors.Is(err, cluster.ErrUnavailable) || p.Status != http.StatusServiceUnavailable || !p.Retryable {
			t.Fatalf("after %v, the client gets %+v", err, p)
		}
		if !strings.Contains(p.Detail, "token") || strings.Contains(p.Detail, "quorum") {
			t.Errorf("the client is told: %s", p.Detail)
		}
	})
}
