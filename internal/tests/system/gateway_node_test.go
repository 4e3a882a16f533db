package system

import (
	"fmt"
	"net/http"
	"strconv"
	"syscall"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

// retryRoute is a route with on-lapse retry: an expired claim may be taken over.
const retryRoute = `
routes:
  - path: /held/retry/{rest:.*}
    on-lapse: retry
    lease: 3s
`

// eachHolder runs a test twice: the claim is held through the leader, and through a follower.
func eachHolder(t *testing.T, test func(t *testing.T, g *gated, holder int, rest []int)) {
	if testing.Short() {
		t.Skip("takes long")
	}
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel() // they mostly wait
			g := startGated(t, 3, retryRoute, "--gateway-lease", "3s")
			holder := g.leader()
			if role == "follower" {
				holder = g.others(holder)[0]
			}
			test(t, g, holder, g.others(holder))
		})
	}
}

func TestAHolderThatIsKilledLeavesTheOutcomeUnknownWhereThePolicyIsBlock(t *testing.T) {
	t.Parallel()
	eachHolder(t, func(t *testing.T, g *gated, holder int, rest []int) {
		const path, key = "/held/a", "order-1"
		first := g.holding(holder, path, key)
		g.send(rest[0], path, key).wantsProblem(http.StatusConflict, "in-progress")
		g.kill(holder)
		if r := <-first; r.err == nil {
			t.Fatalf("a killed node responded with %d", r.status)
		}
		g.until(rest[0], path, key).wantsProblem(http.StatusConflict, "outcome-unknown")
		g.up.open(path)
		g.send(rest[1], path, key).wantsProblem(http.StatusConflict, "outcome-unknown")
		g.start(holder)
		g.awaitReady()
		g.send(holder, path, key).wantsProblem(http.StatusConflict, "outcome-unknown")
		g.ranAs(rest[0], key, "unknown", 1, 1)
	})
}

func TestAHolderThatIsKilledIsTakenOverWhereThePolicyIsRetry(t *testing.T) {
	t.Parallel()
	eachHolder(t, func(t *testing.T, g *gated, holder int, rest []int) {
		const path, key = "/held/retry/a", "order-1"
		first := g.holding(holder, path, key)
		g.send(rest[0], path, key).wantsProblem(http.StatusConflict, "in-progress")
		g.kill(holder)
		if r := <-first; r.err == nil {
			t.Fatalf("a killed node responded with %d", r.status)
		}
		second := make(chan *reply, 1)
		go func() { second <- g.until(rest[0], path, key) }()
		g.grow(g.awaitHits(key, 2))
		g.up.open(path)
		(<-second).wantsFirst(http.StatusCreated, "run 2 of order-1")
		g.send(rest[1], path, key).wantsReplay(http.StatusCreated, "run 2 of order-1")
		g.ranAs(rest[1], key, "completed", 2, 2)
	})
}

// grow checks that fences grow, and that attempts grow by one.
func (g *gated) grow(hits []hit) {
	g.t.Helper()
	last := 0
	for i, h := range hits {
		fence, err := strconv.Atoi(h.Fence)
		if err != nil || fence <= last || h.Attempt != strconv.Itoa(i+1) {
			g.t.Fatalf("fences or attempts do not grow: %+v", hits)
		}
		last = fence
	}
}

func TestAPausedHolderThatWasTakenOverNeverRespondsAsIfItWereStored(t *testing.T) {
	t.Parallel()
	eachHolder(t, func(t *testing.T, g *gated, holder int, rest []int) {
		const path, key = "/held/retry/a", "order-1"
		first := g.holding(holder, path, key)
		g.signal(holder, syscall.SIGSTOP)
		second := make(chan *reply, 1)
		go func() { second <- g.until(rest[0], path, key) }()
		g.grow(g.awaitHits(key, 2))
		g.up.open(path)
		(<-second).wantsFirst(http.StatusCreated, "run 2 of order-1")
		g.signal(holder, syscall.SIGCONT)
		(<-first).wantsProblem(http.StatusGatewayTimeout, "outcome-unknown")
		for _, i := range rest {
			g.send(i, path, key).wantsReplay(http.StatusCreated, "run 2 of order-1")
		}
		g.until(holder, path, key).wantsReplay(http.StatusCreated, "run 2 of order-1")
		g.ranAs(rest[0], key, "completed", 2, 2)
	})
}

func TestAPausedHolderThatNoOneFollowedCompletesWhenItWakes(t *testing.T) {
	t.Parallel()
	eachHolder(t, func(t *testing.T, g *gated, holder int, rest []int) {
		const path, key = "/held/a", "order-1"
		first := g.holding(holder, path, key)
		g.signal(holder, syscall.SIGSTOP)
		g.until(rest[0], path, key).wantsProblem(http.StatusConflict, "outcome-unknown")
		g.up.open(path)
		g.send(rest[1], path, key).wantsProblem(http.StatusConflict, "outcome-unknown")
		g.signal(holder, syscall.SIGCONT)
		(<-first).wantsFirst(http.StatusCreated, "run 1 of order-1")
		for i := range 3 {
			g.until(i, path, key).wantsReplay(http.StatusCreated, "run 1 of order-1")
		}
		g.ranAs(rest[0], key, "completed", 1, 1)
	})
}

func TestALeaderThatDiesBetweenClaimAndCompletionIsNotNoticed(t *testing.T) {
	t.Parallel()
	g := startGated(t, 3, "")
	const path, key = "/held/a", "order-1"
	leader := g.leader()
	rest := g.others(leader)
	first := g.holding(rest[0], path, key)
	g.kill(leader)
	g.up.open(path)
	(<-first).wantsFirst(http.StatusCreated, "run 1 of order-1")
	g.send(rest[1], path, key).wantsReplay(http.StatusCreated, "run 1 of order-1")
	g.start(leader)
	g.awaitReady()
	g.send(leader, path, key).wantsReplay(http.StatusCreated, "run 1 of order-1")
	g.ranAs(leader, key, "completed", 1, 1)
}

func TestAStopWaitsForTheGatewayRequestInFlight(t *testing.T) {
	t.Parallel()
	g := startGated(t, 3, "")
	for i := range g.nodes {
		path, key := fmt.Sprintf("/held/%d", i), fmt.Sprintf("order-%d", i)
		first := g.holding(i, path, key)
		g.signal(i, syscall.SIGTERM)
		eventually.True(t, "the node to drain", func() bool { return !g.ready(i) })
		if !g.nodes[i].Up() {
			t.Fatalf("%s ended with a request in flight\n%s", g.nodes[i].ID, &g.nodes[i].Log)
		}
		g.up.open(path)
		(<-first).wantsFirst(http.StatusCreated, "run 1 of "+key)
		g.awaitExit(i)
		if status := g.nodes[i].Cmd.ProcessState.ExitCode(); status != 0 {
			t.Errorf("%s exited with %d\n%s", g.nodes[i].ID, status, &g.nodes[i].Log)
		}
		other := g.others(i)[0]
		g.until(other, path, key).wantsReplay(http.StatusCreated, "run 1 of "+key)
		g.ranAs(other, key, "completed", 1, 1)
		g.start(i)
		g.awaitReady()
	}
}
