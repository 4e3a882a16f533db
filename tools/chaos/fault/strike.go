//go:build linux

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
)

// strike is a fault that stays until its caller heals it, whereas a fault of the catalogue ends by
// itself. Package measure uses strikes to time how long clients wait.
type strike struct {
	name   string
	inject func(ctx context.Context, f *injection, leader *Node) error
	// lasts is how long the fault should stay at least, even if clients have successes again.
	lasts time.Duration
	needs kind // only hosts, disks, names and strace are set
}

var strikes = []strike{
	{name: "kill-leader", inject: func(ctx context.Context, _ *injection, m *Node) error { return m.Kill(ctx) }},
	{name: "restart-leader", inject: func(ctx context.Context, _ *injection, m *Node) error { // as a supervisor does
		return errors.Join(m.Kill(ctx), m.Start())
	}},
	{name: "pause-leader", inject: func(_ context.Context, _ *injection, m *Node) error { return m.Pause() }},
	{name: "partition-leader", needs: kind{hosts: true}, inject: func(ctx context.Context, f *injection, m *Node) error {
		_, err := f.cut(ctx, netns.Both(m.Host, f.net.Everyone(m.Host)...)...)
		return err
	}},
	{name: "cut-off-leader", inject: cutOffLeader, lasts: 2 * time.Second, needs: kind{hosts: true}},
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

// Strikes returns the kinds that Strike supports, in a fixed order. On loopback there are fewer.
func Strikes(loopback bool) (names []string) {
	for _, s := range strikes {
		if !loopback || !s.needs.hosts && !s.needs.disks {
			names = append(names, s.name)
		}
	}
	return names
}

// fromStrike makes a fault of the catalogue from a strike: it lasts two thirds of f.hold.
func fromStrike(inject func(context.Context, *injection, *Node) error) func(context.Context, *injection) error {
	return func(ctx context.Context, f *injection) error {
		leader, err := f.awaitLeader(ctx)
		if err != nil {
			return err
		}
		if err := inject(ctx, f, leader); err != nil {
			return err
		}
		return wait(ctx, f.hold*2/3)
	}
}

// Struck is a fault that lasts until Heal.
type Struck struct {
	// Lasts is how long the fault should stay at least.
	Lasts time.Duration
	// Before says who led before the fault.
	Before    Reign
	injection *injection
}

// Strike injects one of Strikes and leaves it in place.
func (c *Cluster) Strike(ctx context.Context, name string) (*Struck, error) {
	kind, known := strikeNamed(name)
	if !known || !c.supports(kind.needs) {
		return nil, fmt.Errorf("strike: there is no %s here", name)
	}
	before, err := c.awaitReign(ctx)
	if err != nil {
		return nil, fmt.Errorf("strike: %w", err)
	}
	s := &Struck{kind.lasts, before, &injection{Cluster: c, chance: rand.New(rand.NewPCG(rand.Uint64(), 0))}}
	if err := kind.inject(ctx, s.injection, before.Leader); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", name, err), s.injection.heal(context.WithoutCancel(ctx)))
	}
	return s, nil
}

// Heal ends the fault and waits until all nodes are ready.
func (s *Struck) Heal(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healWithin)
	defer cancel()
	return errors.Join(s.injection.heal(ctx), s.injection.Heal(ctx))
}

// Evidence says what shows that the fault had an effect. Call it after Heal.
func (s *Struck) Evidence() string { return strings.Join(s.injection.evidence, ", ") }

// KillAll kills every node at once; Heal starts them again.
func (c *Cluster) KillAll(ctx context.Context) error {
	return (&injection{Cluster: c}).kill(ctx, c.Nodes...)
}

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

func (c *Cluster) calm(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	leader := c.Reign(ctx).Leader
	if leader == nil {
		return false
	}
	for _, m := range c.Nodes {
		v, err := m.View(ctx)
		if err != nil || v.Leader != leader.Name() {
			return false
		}
		if m != leader {
			continue
		}
		for _, n := range v.Nodes {
			if !n.Healthy {
				return false
			}
		}
	}
	return true
}
