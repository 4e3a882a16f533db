package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/internal/tests/netns"
	"github.com/onced/onced/tools/internal/wait"
)

// strike is a fault that stays until its caller heals it. Package measure uses strikes to time how
// long clients wait: it calls Cluster.Strike, watches the clients, and calls Struck.Heal. In contrast,
// the faults of catalogue.go end by themselves.
type strike struct {
	name string
	// inject breaks something, and returns. f is the fault in progress (inject.go).
	inject func(ctx context.Context, f *injection, leader *Node) error
	// lasts is how long the fault should stay at least, even if clients have successes again.
	lasts time.Duration
	// needs says what the cluster must have for it: only hosts, relays, disks, names and strace are set.
	needs kind
}

var strikes = []strike{
	{name: "kill-leader", inject: func(ctx context.Context, _ *injection, leader *Node) error { return leader.Kill(ctx) }},
	{name: "restart-leader", inject: func(ctx context.Context, _ *injection, leader *Node) error { // as a supervisor does
		return errors.Join(leader.Kill(ctx), leader.Start())
	}},
	{name: "pause-leader", inject: func(_ context.Context, _ *injection, leader *Node) error { return leader.Pause() }},
	{name: "partition-leader", needs: kind{hosts: true}, inject: func(ctx context.Context, f *injection, leader *Node) error {
		_, err := f.cut(ctx, netns.Both(leader.Host, f.net.Everyone(leader.Host)...)...)
		return err
	}},
	{name: "cut-off-leader", inject: cutOffLeader, lasts: 2 * time.Second, needs: kind{hosts: true, relays: true}},
	{name: "cut-off-follower", inject: cutOffFollower, lasts: 2 * time.Second, needs: kind{hosts: true}},
	{name: "leader-hangs-up", inject: leaderHangsUp, lasts: 2 * time.Second, needs: kind{hosts: true}},
	{name: "kill-leader-behind-proxy", inject: killBehindProxy, needs: kind{hosts: true}},
	{name: "kill-leader-no-dns", inject: killWhileDNSFails(100), lasts: 2 * time.Second, needs: kind{hosts: true, names: true}},
	{name: "kill-leader-lossy-dns", inject: killWhileDNSFails(50), lasts: 2 * time.Second, needs: kind{hosts: true, names: true}},
	{name: "slow-syncs", inject: slowSyncs, lasts: 5 * time.Second, needs: kind{disks: true, strace: true}},
	{name: "slow-follower", inject: slowFollower, lasts: 5 * time.Second, needs: kind{disks: true, strace: true}},
	{name: "loading-node", inject: loadingNode, needs: kind{hosts: true, strace: true}},
}

func strikeNamed(name string) (strike, bool) {
	i := slices.IndexFunc(strikes, func(s strike) bool { return s.name == name })
	if i < 0 {
		return strike{}, false
	}
	return strikes[i], true
}

// Strikes returns the names that Strike accepts, in a fixed order. On loopback there are fewer, as
// nodes have no hosts and disks of their own.
func Strikes(loopback bool) (names []string) {
	for _, s := range strikes {
		if loopback && (s.needs.hosts || s.needs.disks) {
			continue
		}
		names = append(names, s.name)
	}
	return names
}

// fromStrike turns a strike into a fault of catalogue.go. That ends by itself, after two thirds of
// the time that the plan has chosen for it (f.hold).
func fromStrike(inject func(context.Context, *injection, *Node) error) func(context.Context, *injection) error {
	return func(ctx context.Context, f *injection) error {
		leader, err := f.awaitLeader(ctx)
		if err != nil {
			return err
		}
		if err := inject(ctx, f, leader); err != nil {
			return err
		}
		return wait.For(ctx, f.hold*2/3)
	}
}

// Struck is a strike that is in place. It lasts until Heal.
type Struck struct {
	// Lasts is how long the fault should stay at least.
	Lasts time.Duration
	// Before says who led before the fault.
	Before Leadership
	// At is the moment just before the injection.
	At        time.Time
	injection *injection
}

// Strike injects one of Strikes and leaves it in place.
func (c *Cluster) Strike(ctx context.Context, name string) (*Struck, error) {
	chosen, known := strikeNamed(name)
	if !known || !c.supports(chosen.needs) {
		return nil, fmt.Errorf("strike: there is no %s here", name)
	}
	before, err := c.awaitLeadership(ctx)
	if err != nil {
		return nil, fmt.Errorf("strike: %w", err)
	}
	struck := &Struck{
		Lasts: chosen.lasts, Before: before, At: time.Now(),
		injection: &injection{Cluster: c, chance: rand.New(rand.NewPCG(rand.Uint64(), 0))},
	}
	if err := chosen.inject(ctx, struck.injection, before.Leader); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", name, err), struck.injection.heal(context.WithoutCancel(ctx)))
	}
	return struck, nil
}

// Heal ends the fault and waits until all nodes are ready.
func (s *Struck) Heal(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healWithin)
	defer cancel()
	undoErr := s.injection.heal(ctx)            // undoes what the strike has registered, such as a cut link
	restartErr := s.injection.Cluster.Heal(ctx) // resumes paused nodes, and starts dead ones
	return errors.Join(undoErr, restartErr)
}

// Evidence says what shows that the fault had an effect. Call it after Heal.
func (s *Struck) Evidence() string { return strings.Join(s.injection.evidence, ", ") }

// AwaitCalm waits until every node is ready and names the same leader, and until that
// leader reports all nodes healthy.
func (c *Cluster) AwaitCalm(ctx context.Context) error {
	if err := c.awaitReady(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, readyWithin)
	defer cancel()
	return await(ctx, "nodes to agree on a healthy cluster", func() bool { return c.calm(ctx) })
}

// calm checks the conditions of AwaitCalm once, apart from readiness.
func (c *Cluster) calm(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	leader := c.Leadership(ctx).Leader
	if leader == nil {
		return false
	}
	for _, n := range c.Nodes {
		v, err := n.View(ctx) // what this node says about the cluster
		if err != nil || v.Leader != leader.Name() {
			return false
		}
		if n != leader {
			continue
		}
		for _, listed := range v.Nodes {
			if !listed.Healthy {
				return false
			}
		}
	}
	return true
}
