package fault

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/onced/onced/internal/tests/netns"
	"github.com/onced/onced/tools/internal/wait"
)

// This file has the faults of the network. A link is one direction between two hosts. Each fault
// disturbs some links, and waits for about f.hold, the time that it should last. After it returns,
// Inject (inject.go) heals the links.
//
// The count of affected packets is the evidence that the fault had an effect.

// cut drops all packets on links until heal is called, or the fault ends.
func (f *injection) cut(ctx context.Context, links ...netns.Link) (heal func(context.Context) error, err error) {
	trouble, err := f.net.Cut(ctx, links...)
	return f.trackLinkFault("were stopped", trouble, err)
}

// partitionNode cuts a node off from its peers and the clients.
func partitionNode(ctx context.Context, f *injection) error {
	n := f.randomNode()
	f.affects(n)
	if _, err := f.cut(ctx, netns.Both(n.Host, f.net.Everyone(n.Host)...)...); err != nil {
		return err
	}
	return wait.For(ctx, f.hold)
}

// cutLeaderLinks cuts the links that choose returns for the leader, and waits until another node
// leads.
func (f *injection) cutLeaderLinks(ctx context.Context, choose func(leader *netns.Host, others []*netns.Host) []netns.Link) error {
	victim, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	f.affects(victim)
	if _, err := f.cut(ctx, choose(victim.Host, f.net.Others(victim.Host))...); err != nil {
		return err
	}
	if err := f.awaitNewLeader(ctx, victim); err != nil {
		return err
	}
	return wait.For(ctx, f.hold/2)
}

// partitionLeader cuts the leader off from its peers and the clients.
func partitionLeader(ctx context.Context, f *injection) error {
	return f.cutLeaderLinks(ctx, func(leader *netns.Host, _ []*netns.Host) []netns.Link {
		return netns.Both(leader, f.net.Everyone(leader)...)
	})
}

// partitionPeers cuts the leader off from its peers. Clients still reach it.
func partitionPeers(ctx context.Context, f *injection) error {
	leader, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	if err := f.cutOff(ctx, leader); err != nil {
		return err
	}
	if err := f.awaitNewLeader(ctx, leader); err != nil {
		return err
	}
	return wait.For(ctx, f.hold/2)
}

// partitionDeaf drops the packets from the peers to the leader, but not those to the
// peers.
func partitionDeaf(ctx context.Context, f *injection) error {
	return f.cutLeaderLinks(ctx, func(leader *netns.Host, others []*netns.Host) []netns.Link { return netns.Into(leader, others...) })
}

// partitionMute drops the packets from the leader to its peers, but not those to the
// leader.
func partitionMute(ctx context.Context, f *injection) error {
	return f.cutLeaderLinks(ctx, func(leader *netns.Host, others []*netns.Host) []netns.Link { return netns.OutOf(leader, others...) })
}

// partitionBridge leaves one node, the bridge, connected to all. The others cannot reach
// each other.
func partitionBridge(ctx context.Context, f *injection) error {
	bridge := f.randomNode()
	rest := f.others(bridge)
	f.affects(rest...)
	var links []netns.Link
	for i, a := range rest {
		for _, b := range rest[i+1:] {
			links = append(links, netns.Both(a.Host, b.Host)...)
		}
	}
	if _, err := f.cut(ctx, links...); err != nil {
		return err
	}
	leader, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	// Followers send each other nothing, so while the bridge leads the cut would drop no packet.
	// So the bridge transfers leadership to another node, which asks for votes across the cut.
	// If another node leads, its heartbeats already run into the cut. It transfers to the bridge,
	// the only node that it still reaches.
	to := bridge
	if leader == bridge {
		to = rest[0]
	}
	// This fails if the cut has already deposed the leader.
	_ = f.callAny(ctx, http.MethodPost, "/v1/cluster/transfer", fmt.Sprintf(`{"to":%q}`, to.Name()), leader)
	return wait.For(ctx, f.hold)
}

// peerLinks returns all links between nodes.
func (f *injection) peerLinks() (links []netns.Link) {
	for _, n := range f.Nodes {
		links = append(links, netns.Into(n.Host, f.net.Others(n.Host)...)...)
	}
	return links
}

// loss drops 2 to 22 % of the packets between nodes.
func loss(ctx context.Context, f *injection) error {
	f.affects(f.Nodes...)
	share := 0.02 + 0.2*f.chance.Float64()
	trouble, err := f.net.Lose(ctx, share, f.peerLinks()...)
	if _, err := f.trackLinkFault(fmt.Sprintf("were lost, one of %.0f", 1/share), trouble, err); err != nil {
		return err
	}
	return wait.For(ctx, f.hold)
}

// delay holds every packet between nodes for the same time, 5 to 65 ms.
func delay(ctx context.Context, f *injection) error {
	by := 5*time.Millisecond + time.Duration(f.chance.Int64N(int64(60*time.Millisecond)))
	return f.delayLinks(ctx, fmt.Sprintf("were held for %v", by.Round(time.Millisecond)), func() time.Duration { return by })
}

// reorder holds each packet between nodes for a random time up to 60 ms, so that packets
// overtake one another.
func reorder(ctx context.Context, f *injection) error {
	var mu sync.Mutex // one goroutine for each host calls it
	chance := rand.New(rand.NewPCG(f.chance.Uint64(), 0))
	return f.delayLinks(ctx, "were held for up to 60ms and overtook one another", func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return time.Duration(chance.Int64N(int64(60 * time.Millisecond)))
	})
}

func (f *injection) delayLinks(ctx context.Context, what string, by func() time.Duration) error {
	f.affects(f.Nodes...)
	trouble, err := f.net.Delay(ctx, by, f.peerLinks()...)
	if _, err := f.trackLinkFault(what, trouble, err); err != nil {
		return err
	}
	return wait.For(ctx, f.hold)
}

// partitionKill cuts a follower off until it lags behind, cuts the power of the leader, and
// reconnects the follower. It and the other nodes must elect a leader that has every
// committed entry.
func partitionKill(ctx context.Context, f *injection) error {
	behind, leader, err := f.randomFollower(ctx)
	if err != nil {
		return err
	}
	f.affects(behind, leader)
	heal, err := f.cut(ctx, netns.Both(behind.Host, f.net.Others(behind.Host)...)...)
	if err != nil {
		return err
	}
	if err := wait.For(ctx, f.hold/2); err != nil {
		return err
	}
	if err := f.crash(ctx, leader); err != nil {
		return err
	}
	if err := heal(ctx); err != nil {
		return err
	}
	return f.awaitNewLeader(ctx, leader)
}

// removeCutOff removes a node from the cluster while it is partitioned. Reconnected, it still
// believes that it is in the cluster, and must not disturb the others.
func removeCutOff(ctx context.Context, f *injection) error {
	follower, _, err := f.randomFollower(ctx)
	if err != nil {
		return err
	}
	f.affects(follower)
	heal, err := f.cut(ctx, netns.Both(follower.Host, f.net.Everyone(follower.Host)...)...)
	if err != nil {
		return err
	}
	f.onHeal(func(ctx context.Context) error { return f.replace(ctx, follower) })
	old := follower.Name()
	if err := f.callAny(ctx, http.MethodDelete, "/v1/cluster/nodes/"+old, "", f.others(follower)...); err != nil {
		return err
	}
	f.addEvidence("%s was removed while partitioned", old)
	if err := wait.For(ctx, f.hold/2); err != nil {
		return err
	}
	if err := heal(ctx); err != nil {
		return err
	}
	return wait.For(ctx, f.hold/2)
}
