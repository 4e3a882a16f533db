// This file has the two faults that ruin the disk of a simulated host permanently. The host is then
// replaced, as an operator would do it. A lane (faults.go) injects them.

package simulation

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/onced/onced/cluster/status"
)

// replace kills a random host and calls damage, which ruins its disk and restarts its node. If
// damage returns true, the node is then removed from the cluster, and a host with a new name and an
// empty disk takes its place.
func (l *lane) replace(f *Fault, damage func(*Fault, *host) bool) {
	place := l.dice.below(nodes)
	old := l.host(place)
	f.Target = old.name
	if !l.awaitStableCluster() {
		return
	}
	old.kill()
	if damage(f, old) {
		old.kill()
		l.takePlace(place, old)
	}
}

// loseDisk starts h on an empty disk. Its node must not become ready.
func (l *lane) loseDisk(f *Fault, h *host) (replace bool) {
	h.disk = newDisk(h.disk.dice)
	l.mu.Lock()
	l.passing[h.name] = true
	l.mu.Unlock()
	if err := h.start(); err != nil {
		l.violate("%v", err)
		return false
	}
	l.hold(500*time.Millisecond, 2*time.Second)
	if p := h.up(); p != nil && p.node.Ready() == nil {
		l.violate("%s lost its disk, and serves", h.name)
	}
	f.noteEffect()
	return true
}

// rotDisk flips a bit in the log of h, and starts h. Its node must never serve the damaged entry.
func (l *lane) rotDisk(f *Fault, h *host) (replace bool) {
	if !h.disk.flipBitInLog() {
		l.restart(h)
		return false
	}
	l.mu.Lock()
	l.damagedDisks[h.name] = true
	l.mu.Unlock()
	if err := h.start(); err != nil { // it has noticed the damage
		f.noteEffect()
		l.trace.add("%v", err)
		return true
	}
	// The damaged entry may be older than the last snapshot, or may be noticed only when it is read.
	l.hold(200*time.Millisecond, time.Second)
	return true // the disk is damaged, whether the node has noticed or not
}

// awaitStableCluster waits until every node has applied the same list of nodes, and all vote. It
// returns false if that takes too long.
//
// Only a stable cluster may lose a disk permanently. In any other, the lost node may be the only
// one that knows the last change of that list, or one of only two voters.
func (l *lane) awaitStableCluster() bool {
	for range 100 {
		if l.allReady() && l.sameNodeLists() && l.allVote() {
			return true
		}
		time.Sleep(50 * time.Millisecond)
	}
	return false
}

// sameNodeLists reports whether every node lists exactly the current hosts, in the same order.
func (l *lane) sameNodeLists() bool {
	var first []string
	for _, h := range l.all() {
		p := h.up()
		if p == nil {
			return false
		}
		var names []string
		for _, node := range p.node.Meta().Nodes {
			names = append(names, node.Id)
		}
		if first == nil {
			first = names
		}
		if !slices.Equal(names, first) || !slices.Contains(names, h.name) {
			return false
		}
	}
	return len(first) == nodes
}

// allVote reports whether every node sees a cluster of the full size, with only voters.
func (l *lane) allVote() bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, h := range l.all() {
		p := h.up()
		if p == nil {
			return false
		}
		report, err := p.node.Status(ctx)
		if err != nil || len(report.Nodes) != nodes || slices.ContainsFunc(report.Nodes, func(s status.Node) bool { return !s.Voter }) {
			return false
		}
	}
	return true
}

// takePlace removes old from the cluster and adds a new host at its position.
func (l *lane) takePlace(place int, old *host) {
	others := []*host{l.host((place + 1) % nodes), l.host((place + 2) % nodes)}
	l.mu.Lock()
	next := l.newHost(others[0].addr) // the address at which it joins the cluster
	l.mu.Unlock()
	if err := next.start(); err != nil {
		l.violate("%v", err)
		return
	}
	l.admin("remove "+old.name, others, request{method: http.MethodDelete, path: "/v1/cluster/nodes/" + old.name}, 200, 204, 404)
	l.admin("add "+next.name, others, request{method: http.MethodPost, path: "/v1/cluster/nodes",
		body: map[string]any{"id": next.name, "raft_addr": next.addr, "voter": true}}, 200, 201, 204)
	l.mu.Lock()
	l.hosts[place] = next
	l.mu.Unlock()
	l.trace.add("%s takes the place of %s", next.name, old.name)
}

const adminTimeout = 40 * time.Second

// admin sends an operator's request to the hosts in turn, until one responds with a status in
// success. After adminTimeout it reports a violation.
func (l *lane) admin(what string, hosts []*host, r request, success ...int) {
	lastResponse := ""
	for startedAt, i := time.Now(), 0; time.Since(startedAt) < adminTimeout; i++ {
		if a := l.send(hosts[i%len(hosts)], r); a != nil {
			if slices.Contains(success, a.status) {
				return
			}
			lastResponse = fmt.Sprintf("%d %s", a.status, a.body)
		}
		time.Sleep(100 * time.Millisecond)
	}
	l.violate("%s: not done in %v: %s", what, adminTimeout, lastResponse)
}
