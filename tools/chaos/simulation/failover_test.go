package simulation

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/fsm"
)

// withLeader runs f in ten new clusters of the given size. f measures simulated time,
// which does not depend on the load of the machine.
func withLeader(t *testing.T, size int, f func(t *testing.T, w *world, leader *host)) {
	synctest.Test(t, func(t *testing.T) {
		for seed := range uint64(10) {
			w := newWorld(Options{Seed: seed})
			w.requestTimeout = 10 * time.Second
			for len(w.hosts) < size {
				w.addHost()
			}
			if !w.startCluster() {
				t.Fatal(w.violations)
			}
			f(t, w, w.named(w.raftChecks.leading()))
			for _, h := range w.all() {
				h.kill()
			}
			w.net.running.Wait()
			w.running.Wait()
		}
	})
}

// pause sends a read to each node that clients can reach, one after the other, and returns how long
// that took.
func (w *world) pause(t *testing.T, leader *host) time.Duration {
	began := time.Now()
	for _, h := range w.all() {
		cut, _ := w.net.isCut("client", h.name)
		if p := h.up(); p == nil || h == leader || cut {
			continue
		} else if _, err := p.node.Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_READ}); err != nil {
			t.Errorf("seed %d: %s: %v", w.o.Seed, h.name, err)
		}
	}
	return time.Since(began)
}

// splitVote is the most that a second election adds to a pause. When a leader falls silent, raft's own
// timer can expire in the same millisecond as that of package election. Then both survivors stand in
// one term, and neither wins. That happens in about one of 4,000 clusters.
const splitVote = time.Second

// silence measures the pauses after silent leaders. It forgives one split vote, and no second one.
type silence struct{ forgiven bool }

func (s *silence) pause(t *testing.T, w *world, leader *host) time.Duration {
	survivor := w.others(leader)[0]
	term := survivor.term()
	took := w.pause(t, leader)
	if survivor.term() == term+2 && !s.forgiven {
		s.forgiven = true
		t.Logf("seed %d: a split vote, and a pause of %v", w.o.Seed, took)
		return took - splitVote
	}
	return took
}

func kill(_ *world, leader *host) { leader.kill() }

// slowSyncs kills the leader of nodes whose disks take between 0 and twice mean for each sync.
func slowSyncs(mean time.Duration) func(*world, *host) {
	return func(w *world, leader *host) {
		for _, h := range w.all() {
			h.disk.setTrouble(func(t *trouble) { t.randomDelay = 2 * mean })
		}
		leader.kill()
	}
}

func TestAHealthyLeaderStays(t *testing.T) {
	// Followers ping the leader every 200 ms. If that were a multiple of this interval, a reset that breaks
	// one ping could break each later one too. A leader that neither follower reaches rightly gives up the lead.
	const faultInterval = 110 * time.Millisecond
	for name, fault := range map[string]func(w *world, leader, follower string){
		"when its connections are reset": func(w *world, leader, _ string) {
			w.net.reset(func(from, to string) bool { return from == leader || to == leader })
		},
		"when one follower does not reach it": func(w *world, leader, follower string) {
			w.net.add(&rule{from: leader, to: follower, cut: true}, &rule{from: follower, to: leader, cut: true})
			w.net.reset(func(from, to string) bool {
				return from == leader && to == follower || from == follower && to == leader
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLeader(t, 3, func(t *testing.T, w *world, leader *host) {
				follower := w.host(0)
				if follower == leader {
					follower = w.host(1)
				}
				for range 20 {
					fault(w, leader.name, follower.name)
					time.Sleep(faultInterval)
				}
				if w.raftChecks.leading() != leader.name || len(w.raftChecks.leaders) != 1 {
					t.Errorf("seed %d: leaders by term: %v, want only %s", w.o.Seed, w.raftChecks.leaders, leader.name)
				}
			})
		})
	}
}

// The host of a killed leader refuses connections, so the others know at once. A leader that is cut
// off counts as dead only after 400 ms of silence.
func TestALeaderIsReplacedAsSoonAsItIsKnownToBeDead(t *testing.T) {
	for _, c := range []struct {
		name          string
		nodes         int
		median, worst time.Duration
		fault         func(w *world, leader *host)
	}{
		{"killed", 3, 50 * time.Millisecond, 150 * time.Millisecond, kill},
		{"killed, and a sync takes 2 ms", 3, 50 * time.Millisecond, 150 * time.Millisecond, slowSyncs(2 * time.Millisecond)},
		// A sync takes up to 20 ms. Two votes, the term's first entry and two commands need seven,
		// and each entry may wait for another one.
		{"killed, and a sync takes 10 ms", 3, 150 * time.Millisecond, 220 * time.Millisecond, slowSyncs(10 * time.Millisecond)},
		{"killed and started again at once", 3, 50 * time.Millisecond, 150 * time.Millisecond, func(w *world, leader *host) {
			leader.kill()
			if err := leader.start(); err != nil {
				w.violate("%v", err)
			}
		}},
		{"killed, and another of five is partitioned", 5, 50 * time.Millisecond, 150 * time.Millisecond, func(w *world, leader *host) {
			for _, h := range w.all() {
				if h != leader {
					w.net.add(&rule{from: h.name, cut: true}, &rule{to: h.name, cut: true})
					break
				}
			}
			leader.kill()
		}},
		{"cut off", 3, 450 * time.Millisecond, 500 * time.Millisecond, func(w *world, leader *host) {
			w.net.add(&rule{from: leader.name, cut: true}, &rule{to: leader.name, cut: true})
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			var pauses []time.Duration
			var silent silence
			withLeader(t, c.nodes, func(t *testing.T, w *world, leader *host) {
				c.fault(w, leader)
				if c.name == "cut off" {
					pauses = append(pauses, silent.pause(t, w, leader))
				} else {
					pauses = append(pauses, w.pause(t, leader))
				}
			})
			slices.Sort(pauses)
			if pauses[len(pauses)/2] > c.median || pauses[len(pauses)-1] > c.worst {
				t.Errorf("no command was taken for %v: want a median of at most %v, and never more than %v", pauses, c.median, c.worst)
			}
		})
	}
}

// A crash ends a stalled write, so that the old process can be closed.
func TestAProcessWhoseDiskHangsCanBeKilled(t *testing.T) {
	withLeader(t, 1, func(t *testing.T, w *world, leader *host) {
		disk := leader.disk
		disk.setTrouble(func(t *trouble) { t.stall, t.stallEnded = &Fault{}, make(chan struct{}) })
		stalled := make(chan struct{})
		go func() { disk.awaitWrite(); close(stalled) }()
		synctest.Wait()
		leader.crash(false)
		select {
		case <-stalled:
		case <-time.After(time.Minute):
			t.Fatal("the write still waits a minute after the crash")
		}
	})
}
