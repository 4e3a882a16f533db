package gateway

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAProblemIsLoggedOnceAndReportedUntilItEnds(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		log, registry := new(lockedBuffer), prometheus.NewRegistry()
		g := startRig(t, 1, func(c *Config) { c.Log, c.Metrics = slog.New(slog.NewTextHandler(log, nil)), registry }).gateways[0]
		wants := func(changed int, problems ...status.RouteProblem) {
			t.Helper()
			gauge := samples(t, registry)["onced_gateway_problems refuses default"]
			if got := g.Problems(); !slices.Equal(got, problems) || int(gauge) != len(problems) || len(g.ProblemsChanged()) != changed {
				t.Fatalf("problems %v, gauge %v, %d changes", got, gauge, len(g.ProblemsChanged()))
			}
			if changed > 0 {
				<-g.ProblemsChanged()
			}
		}
		g.setProblem(g.fallback, "refuses", "")
		wants(0)
		g.setProblem(g.fallback, "refuses", "19 of 20")
		wants(1, status.RouteProblem{Route: "default", Kind: "refuses", Text: "19 of 20"})
		g.setProblem(g.fallback, "refuses", "20 of 20")
		wants(0, status.RouteProblem{Route: "default", Kind: "refuses", Text: "20 of 20"})
		g.setProblem(g.fallback, "refuses", "")
		wants(1)
		if strings.Count(log.String(), "level=WARN") != 1 || !strings.Contains(log.String(), `msg="19 of 20" route=default kind=refuses`) {
			t.Errorf("the log is %s", log)
		}
	})
}
