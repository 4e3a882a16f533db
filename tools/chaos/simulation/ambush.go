// This file puts faults into the middle of the operator's changes. A step of a change takes about a millisecond, so
// the faults of the other lanes rarely begin in one. An ambush waits for a random step, and then injects a random
// fault. For example: when the second copy of a new Raft configuration arrives, the leader loses power.

package simulation

import (
	"bytes"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// step is a moment at which a host receives entries or a snapshot, or has stored a configuration.
type step struct {
	host    string
	entries []*raft.Log // nil for a snapshot
	stored  bool
}

func (s step) has(wanted func(*raft.Log) bool) bool { return slices.ContainsFunc(s.entries, wanted) }

// trap waits for a number of steps of one sort.
type trap struct {
	counts func(step) bool
	left   int           // guarded by world.mu
	sprung chan struct{} // closed when left reaches 0
}

// noteStep counts a step in all traps.
func (w *world) noteStep(s step) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range w.traps {
		if t.counts(s) {
			if t.left--; t.left == 0 {
				close(t.sprung)
			}
		}
	}
}

// noteMessage counts the step that the arrival of m is, if any.
func (w *world) noteMessage(m message) {
	switch r := m.request.(type) {
	case *raft.AppendEntriesRequest:
		if len(r.Entries) > 0 {
			w.noteStep(step{host: m.to, entries: r.Entries})
		}
	case *raft.InstallSnapshotRequest:
		w.noteStep(step{host: m.to})
	}
}

// newTrap returns a trap for a random step of a change of the node on subject. It also returns the share of its
// faults that aim at subject.
func (o *operator) newTrap(subject *host) (t *trap, aimed float64) {
	t = &trap{left: 1, sprung: make(chan struct{})}
	committed := o.committed().AppliedIndex
	if subject.catchesUp.Load() && o.dice.happens(0.6) {
		index := 1 + uint64(o.dice.below(int(committed)))
		t.counts = func(s step) bool { // the new node catches up, and has come as far as index
			return s.host == subject.name && !s.stored && (s.entries == nil || s.has(func(e *raft.Log) bool { return e.Index == index }))
		}
		return t, 0.6
	}
	if o.dice.happens(0.35) {
		t.left += 1 + o.dice.below(3)
	}
	changesRaft := func(e *raft.Log) bool { return e.Type == raft.LogConfiguration && e.Index > committed }
	changesTable := func(e *raft.Log) bool { // no other command has a node's address
		return e.Type == raft.LogCommand && e.Index > committed && bytes.Contains(e.Data, []byte(subject.addr))
	}
	sorts := []func(step) bool{
		func(s step) bool { return s.has(changesTable) },
		func(s step) bool { return s.has(changesRaft) && s.stored },
		func(s step) bool { return s.has(changesRaft) && !s.stored },
		func(s step) bool { return s.has(changesRaft) && !s.stored },
		func(s step) bool { return s.has(changesRaft) && s.host == subject.name },
	}
	t.counts = sorts[o.dice.below(len(sorts))]
	return t, 0.15
}

// ambush lays up to two ambushes for a change of the node on subject. Call end after the change. They still wait
// for a moment then, because a non-voter catches up only after it was added.
func (o *operator) ambush(subject *host) (end func()) {
	over := make(chan struct{})
	for range []int{0, 1, 1, 2, 2}[o.dice.below(5)] {
		t, aimed := o.newTrap(subject)
		l := &lane{world: o.world, dice: newDice(o.o.Seed, 5000+uint64(o.dice.below(1<<30))), kinds: abruptFaults, subject: subject, aimed: aimed}
		if l.dice.happens(0.3) {
			l.kinds = slices.Concat(linkFaults, faultsOfAnyShape())
		}
		o.mu.Lock()
		o.traps = append(o.traps, t)
		o.mu.Unlock()
		o.ambushes.Go(func() {
			select {
			case <-t.sprung:
			case <-over:
			}
			l.mu.Lock()
			l.traps = without(l.traps, t)
			l.mu.Unlock()
			if isClosed(t.sprung) {
				l.strike()
			}
		})
	}
	return func() { time.AfterFunc(100*time.Millisecond, func() { close(over) }) }
}

// strike injects the fault of an ambush: at once, or when the entries of the step may have been stored.
func (l *lane) strike() {
	l.reach("ambush")
	if l.dice.happens(0.3) {
		l.hold(0, time.Millisecond)
	}
	l.injectNext()
}

// abruptFaults interrupt a change at once.
var abruptFaults = []kind{
	{name: "isolate", weight: 3, inject: (*lane).isolate},
	{name: "power-cut-some", weight: 3, absent: true, inject: func(l *lane, f *Fault) {
		first := l.pickHost()
		some := slices.DeleteFunc(l.others(first), func(*host) bool { return l.dice.happens(0.5) })
		l.crashAndRestart(f, byPowerCut, append(some, first)...)
	}},
	// A host crashes, and stays down until the others have shown that they serve without it.
	{name: "stay-down", weight: 4, absent: true, inject: func(l *lane, f *Fault) {
		h := l.pickHost()
		f.Target = h.name
		if h.keepDown(l.dice.happens(0.5)) {
			f.noteEffect()
			l.trace.add("%s is down, and stays so", h.name)
		}
		l.checkLiveness()
		h.release()
		l.restart(h)
	}},
}
