package simulation

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// network is the simulated network between the hosts. A fault adds rules to it, and removes them
// when it heals. Connections (stream.go) and raft's messages (transport.go) ask it what the current
// rules do to their traffic.
type network struct {
	dice *dice

	mu      sync.Mutex
	rules   []*rule
	changed chan struct{}      // closed, and replaced, when the rules change
	ports   map[string]*port   // the listeners, by address
	conns   map[*pipe]struct{} // the open ends of connections
	serial  uint64             // numbers the pipes, so that they can be put in a fixed order
	watch   func(message)      // sees every message of raft's that arrives

	running sync.WaitGroup // goroutines that deliver the second copy of a doubled message
}

func newNetwork(d *dice) *network {
	return &network{dice: d, changed: make(chan struct{}), ports: map[string]*port{}, conns: map[*pipe]struct{}{}}
}

// rule is what a fault does to traffic from one host to another. An empty name means any
// host.
type rule struct {
	from, to string
	cut      bool          // nothing gets through
	closes   bool          // each connection that is dialled this way is accepted and closed, as by a proxy
	latency  time.Duration // fixed extra delay
	maxDelay time.Duration // longest extra delay
	lose     float64       // share of raft's messages that are lost
	double   float64       // share of them that arrive twice
	spoil    float64       // share of them with a flipped bit in an entry
	fault    *Fault        // counts the effects

	losesSnapshots bool // no snapshot gets through, but all other messages do
}

func (r *rule) matches(from, to string) bool {
	return (r.from == "" || r.from == from) && (r.to == "" || r.to == to)
}

// add adds rules and returns what removes them.
func (n *network) add(rules ...*rule) (remove func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rules = append(n.rules, rules...)
	n.changeLocked()
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.rules = slices.DeleteFunc(n.rules, func(r *rule) bool { return slices.Contains(rules, r) })
		n.changeLocked()
	}
}

// changeLocked wakes those who wait for a change of the rules.
func (n *network) changeLocked() {
	close(n.changed)
	n.changed = make(chan struct{})
}

// findRule returns the first rule from one host to another for which wanted is true, or nil.
// changed is closed when the rules change.
func (n *network) findRule(from, to string, wanted func(*rule) bool) (found *rule, changed <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, r := range n.rules {
		if wanted(r) && r.matches(from, to) {
			return r, n.changed
		}
	}
	return nil, n.changed
}

func (r *rule) cuts() bool { return r.cut }

// isCut reports whether all traffic from one host to another is dropped, and counts that as an
// effect of the fault. The channel is closed when the rules change.
func (n *network) isCut(from, to string) (bool, <-chan struct{}) {
	r, changed := n.findRule(from, to, (*rule).cuts)
	if r != nil {
		r.fault.noteEffect()
	}
	return r != nil, changed
}

// isClosing reports whether the connections that one host dials to another are closed at once.
func (n *network) isClosing(from, to string) bool {
	r, _ := n.findRule(from, to, func(r *rule) bool { return r.closes })
	if r != nil {
		r.fault.noteEffect()
	}
	return r != nil
}

// losesSnapshots reports whether the snapshots from one host to another are lost.
func (n *network) losesSnapshots(from, to string) bool {
	r, _ := n.findRule(from, to, func(r *rule) bool { return r.losesSnapshots })
	return r != nil
}

// closePort ends the connections dialled from one host ("": any) to another, and closes new ones
// until remove is called. Those dialled in the other direction still work.
func (n *network) closePort(from, to string, f *Fault) (remove func()) {
	r := &rule{from: from, to: to, closes: true, fault: f}
	remove = n.add(r)
	n.resetPipes(func(c *pipe) bool { return c.accepted && r.matches(c.remote, c.local) })
	return remove
}

// fate is what happens to one message.
type fate struct {
	delay                 time.Duration
	lost, doubled, spoilt bool
}

// Latency between two hosts without a fault.
const minLatency, maxLatency = 100 * time.Microsecond, time.Millisecond

// fate draws what happens to a message from one host to another under the current rules.
func (n *network) fate(from, to string) fate {
	f := fate{delay: n.dice.between(minLatency, maxLatency)}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, r := range n.rules {
		if !r.matches(from, to) {
			continue
		}
		affected := r.cut // whether the rule has an effect on this message
		f.lost = f.lost || r.cut
		if r.latency+r.maxDelay > 0 {
			f.delay += r.latency + n.dice.between(0, r.maxDelay)
			affected = true
		}
		if n.dice.happens(r.lose) {
			f.lost, affected = true, true
		}
		if n.dice.happens(r.double) {
			f.doubled, affected = true, true
		}
		if n.dice.happens(r.spoil) {
			f.spoilt = true // an effect only if the message has an entry
		}
		if affected {
			r.fault.noteEffect()
		}
	}
	return f
}

// latency returns the fixed extra delay from one host to another.
func (n *network) latency(from, to string) time.Duration {
	if r, _ := n.findRule(from, to, func(r *rule) bool { return r.latency > 0 }); r != nil {
		return r.latency
	}
	return 0
}

// spoiler returns the fault that flips bits between two hosts.
func (n *network) spoiler(from, to string) *Fault {
	if r, _ := n.findRule(from, to, func(r *rule) bool { return r.spoil > 0 }); r != nil {
		return r.fault
	}
	return nil
}

// reset breaks the connections for which broken returns true. It returns the number of their ends.
func (n *network) reset(broken func(from, to string) bool) int {
	return n.resetPipes(func(c *pipe) bool { return broken(c.remote, c.local) })
}

func (n *network) resetPipes(broken func(*pipe) bool) int {
	n.mu.Lock()
	var all []*pipe
	for c := range n.conns {
		if broken(c) {
			all = append(all, c)
		}
	}
	n.mu.Unlock()
	slices.SortFunc(all, func(a, b *pipe) int { return cmp.Compare(a.serial, b.serial) }) // the same order in every run
	for _, c := range all {
		c.kill()
	}
	return len(all)
}

func (n *network) port(addr string) *port {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.ports[addr]
}
