package simulation

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
)

// commit sends a read through the log at a node, and returns how long that took.
func (h *host) commit(t *testing.T) time.Duration {
	t.Helper()
	began := time.Now()
	if _, err := h.up().node.Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_READ}); err != nil {
		t.Errorf("seed %d: %s: %v", h.world.o.Seed, h.name, err)
	}
	return time.Since(began)
}

func (h *host) term() uint64 { return h.up().node.Leadership().Term }

// longest returns a function that notes a time. The test fails if one is longer than limit.
func longest(t *testing.T, limit time.Duration) func(time.Duration) {
	var all []time.Duration
	t.Cleanup(func() {
		slices.Sort(all)
		if t.Logf("median %v, longest %v", all[len(all)/2], all[len(all)-1]); all[len(all)-1] > limit {
			t.Errorf("commands took %v, want at most %v", all, limit)
		}
	})
	return func(took time.Duration) { all = append(all, took) }
}

func TestALeaderThatTakesNoConnectionsGivesUpTheLead(t *testing.T) {
	note := longest(t, 1500*time.Millisecond)
	withLeader(t, 3, func(t *testing.T, w *world, leader *host) {
		term := leader.term()
		w.net.closePort("", leader.name, nil)
		note(w.pause(t, leader))
		time.Sleep(2 * time.Second)
		for _, h := range w.others(leader) {
			if err := h.up().node.Ready(); err != nil || h.term() != term+1 {
				t.Errorf("seed %d: %s has had %d elections, and is not ready: %v", w.o.Seed, h.name, h.term()-term, err)
			}
		}
	})
}

func TestAFollowerThatAloneDoesNotReachTheLeaderIsNotReady(t *testing.T) {
	withLeader(t, 3, func(t *testing.T, w *world, leader *host) {
		term, follower := leader.term(), w.others(leader)[0]
		heal := w.net.closePort(follower.name, leader.name, nil)
		time.Sleep(2500 * time.Millisecond)
		if err := follower.up().node.Ready(); err == nil || !strings.Contains(err.Error(), "cannot connect") {
			t.Errorf("seed %d: its commands do not get through, and it says %v", w.o.Seed, err)
		}
		if !follower.up().node.CutOff() {
			t.Errorf("seed %d: it does not send its callers to another node", w.o.Seed)
		}
		heal()
		time.Sleep(300 * time.Millisecond)
		if !w.allReady() || leader.term() != term {
			t.Errorf("seed %d: all are ready: %v, after %d elections", w.o.Seed, w.allReady(), leader.term()-term)
		}
	})
}

func TestSlowDisksCauseNoElection(t *testing.T) {
	for _, c := range []struct {
		where string
		sync  time.Duration
	}{
		{"all nodes", 350 * time.Millisecond},
		{"all nodes", 2 * time.Second},
		{"a follower, and the other is down", 2 * time.Second},
		{"the leader, and a follower is down", 2 * time.Second},
		{"the leader and a follower", 2 * time.Second},
	} {
		t.Run(fmt.Sprint(c.sync, " on ", c.where), func(t *testing.T) {
			note := longest(t, 2*c.sync+100*time.Millisecond) // a command may wait for the entry before it
			withLeader(t, 3, func(t *testing.T, w *world, leader *host) {
				term, followers := leader.term(), w.others(leader)
				slow := map[string][]*host{
					"all nodes": w.all(), "a follower, and the other is down": followers[:1],
					"the leader, and a follower is down": {leader}, "the leader and a follower": {leader, followers[0]},
				}[c.where]
				if strings.HasSuffix(c.where, "down") {
					followers[1].kill()
				}
				w.slowDisks(c.sync, nil, slow...)
				for _, h := range []*host{leader, followers[0], leader} {
					note(h.commit(t))
				}
				if leader.term() != term || leader.up().node.Leadership().Leader != leader.name {
					t.Errorf("seed %d: %d elections", w.o.Seed, leader.term()-term)
				}
			})
		})
	}
}

func TestALeaderWhoseDiskHangsIsReplacedInASecond(t *testing.T) {
	note := longest(t, time.Second)
	var silent silence
	withLeader(t, 3, func(t *testing.T, w *world, leader *host) {
		leader.disk.setTrouble(func(t *trouble) { t.stall, t.stallEnded = &Fault{}, make(chan struct{}) })
		note(silent.pause(t, w, leader))
	})
}

// Raft alone would give up each election before a vote is on disk.
func TestALeaderIsElectedOnSlowDisks(t *testing.T) {
	const sync = time.Second
	// Two votes of two syncs, the first entry of the term, and the command make six. A write may
	// also wait for one that has just begun. A second election would take four more.
	note := longest(t, 9*sync+sync/2)
	withLeader(t, 3, func(t *testing.T, w *world, leader *host) {
		w.slowDisks(sync, nil, w.all()...)
		leader.commit(t)
		time.Sleep(sync)
		leader.kill()
		note(w.others(leader)[0].commit(t) - sync) // it may wait for the new leader's own first command
	})
}

func TestATransferOnSlowDisksEndsAtItsTarget(t *testing.T) {
	for _, sync := range []time.Duration{150 * time.Millisecond, 500 * time.Millisecond} {
		withLeader(t, 3, func(t *testing.T, w *world, leader *host) {
			term, target := leader.term(), w.others(leader)[w.o.Seed%2]
			w.slowDisks(sync, nil, w.all()...)
			leader.commit(t)
			err := leader.up().node.Transfer(t.Context(), target.name)
			time.Sleep(time.Second)
			if now := leader.up().node.Leadership(); err != nil || now.Leader != target.name || now.Term != term+1 {
				t.Errorf("seed %d, %v: the transfer to %s returns %v, and %q leads after %d elections", w.o.Seed, sync, target.name, err, now.Leader, now.Term-term)
			}
		})
	}
}

// The leader sends its last entries only to a node that has just been started, and dies.
func TestALoadingNodeWithTheLongestLogLeavesTheLeadToAnother(t *testing.T) {
	note := longest(t, 1500*time.Millisecond)
	withLeader(t, 3, func(t *testing.T, w *world, leader *host) {
		loading, other := w.others(leader)[w.o.Seed%2], w.others(leader)[1-w.o.Seed%2]
		loading.kill()
		if err := loading.startLoading(time.Minute); err != nil {
			t.Fatal(err)
		}
		time.Sleep(300 * time.Millisecond)
		heal := w.net.add(&rule{from: leader.name, to: other.name, cut: true})
		leader.commit(t)
		leader.kill()
		heal()
		note(other.commit(t))
	})
}
