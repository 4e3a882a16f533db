// Package shed keeps a node useful when it gets more new keys than it can store.
//
// Without it, all requests share the node, each takes longer than its caller waits, and all callers retry. The node
// then works only for callers that have left, even after the surge. So new keys wait in line, where they cost nothing,
// and all other work passes them. There is a line for each thing that a node can run out of: the CPU (turns.go), and
// capacity of the Raft log (window.go). If a line shows an overload, the node refuses what it cannot store soon.
// Here a node has the CPU for 1,000 keys a second, and gets 2,000 for 20 s:
//
//	 0 s   the line at the CPU begins to grow
//	 1 s   a new key has a wait of 1 s ahead of it, and the line still grows: the node is overloaded (overload.go).
//	       From now on it refuses keys that would wait for over 0.25 s, and tells their callers when to return
//	20 s   the surge ends. The refused callers keep returning, spread over up to 30 s
//	25 s   they fit beside the usual load, so no key waits for 0.25 s
//	30 s   nothing was refused for 5 s: the overload has ended
//
// Only delay counts, so the package needs to know nothing about the node's CPU, disks or network.
package shed

import (
	"sync"
	"time"
)

// Gate is what the new keys of one node pass: first AwaitTurn, then Enter and Leave.
type Gate struct {
	turns     *Turns // for requests that come
	responses *Turns // for those that leave the window, by the hundred with each log entry

	mu       sync.Mutex
	window   window
	overload overload
	refusals int64
}

// RequestsPerRound is the size of a Gate's Turns.
const RequestsPerRound = 16

// NewGate returns a Gate that lets keys enter until their weights add up to capacity.
func NewGate(capacity int) *Gate {
	g := &Gate{responses: newTurns(RequestsPerRound, func(delay) bool { return false }), window: window{capacity: capacity}}
	g.turns = newTurns(RequestsPerRound, g.tooSlow)
	return g
}

// Turn says how a request's wait for the CPU has ended.
type Turn uint8

const (
	OnTime Turn = iota
	Late        // if its key turns out to be new, the caller must Refuse it
)

// AwaitTurn waits until the CPU has time for a request that may bring a new key.
func (g *Gate) AwaitTurn() Turn { return g.awaitTurns(1) }

// AwaitRound is AwaitTurn for a batch of creates, which needs the CPU for as long as a round of other requests, or longer.
func (g *Gate) AwaitRound() Turn { return g.awaitTurns(RequestsPerRound) }

func (g *Gate) awaitTurns(turns int) Turn {
	if late := g.turns.take(turns); late {
		return Late
	}
	return OnTime
}

func (g *Gate) tooSlow(d delay) bool {
	if d.waited <= overloadWait {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	d.growing = d.growing || d.waited > longWait // the rest of the line may be in the queue of a load balancer
	g.overload.judge(now, d, shortWait)
	return g.overload.lasts(now)
}

// Refusal is the error of a new key that an overloaded node has refused. Nothing was stored for it.
type Refusal struct {
	RetryAfter time.Duration // whole seconds for which the caller should stay away
}

func (*Refusal) Error() string { return "more new keys arrive at this node than the cluster can store" }

// Refuse counts a refusal, and returns it.
func (g *Gate) Refuse() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.refuse(time.Now(), 1)
}

func (g *Gate) refuse(now time.Time, keys int) error {
	g.refusals += int64(keys)
	return &Refusal{RetryAfter: g.overload.refuse(now, keys, g.window.rate)}
}

// TurnAway is for a request that a limit on requests in flight keeps from the lines, which would have grown. It returns
// a Refusal if the node is overloaded, since the limit's own pause of 1 s would keep it so. Otherwise it returns nil.
func (g *Gate) TurnAway(keys int) error {
	g.turns.noteGrowth()
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	if g.window.noteLoss(now); g.overload.lasts(now) {
		return g.refuse(now, keys)
	}
	return nil
}

// Waiting returns how many requests wait in the lines.
func (g *Gate) Waiting() int64 {
	forTurns := g.turns.waiting()
	g.mu.Lock()
	defer g.mu.Unlock()
	return int64(forTurns + g.window.line.Len())
}

// Refusals returns how many keys were refused so far.
func (g *Gate) Refusals() int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.refusals
}

// Overloaded reports whether the node is overloaded.
func (g *Gate) Overloaded() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.overload.lasts(time.Now())
}
