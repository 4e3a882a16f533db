package raftfix

import (
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/internal/tests/eventually"
)

// bare is raft on the corrected transport, without the rest of a node.
type bare struct {
	*raft.Raft
	running atomic.Pointer[raft.Raft] // the same, once it has started
	at      raft.ServerAddress
	logs    *logstore.Store
	state   containing
	copies  *tallied
	own     *raft.InmemTransport
	trans   *Transport
}

// tallied counts the snapshots that were opened, and those that still are.
type tallied struct {
	*raft.InmemSnapshotStore
	opened, open atomic.Int32
}

func (c *tallied) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := c.InmemSnapshotStore.Open(id)
	c.opened.Add(1)
	c.open.Add(1)
	return meta, &once{content, sync.OnceFunc(func() { c.open.Add(-1) })}, err
}

type once struct {
	io.ReadCloser
	closed func()
}

func (o *once) Close() error {
	o.closed()
	return o.ReadCloser.Close()
}

// threeBare starts three of them, and returns the leader first.
func threeBare(t *testing.T) []*bare {
	t.Helper()
	var all []*bare
	var nodes raft.Configuration
	for _, id := range []string{"a", "b", "c"} {
		at, own := raft.NewInmemTransport(raft.ServerAddress(id + ":1"))
		b := &bare{at: at, logs: openLog(t), own: own, copies: &tallied{InmemSnapshotStore: raft.NewInmemSnapshotStore()}}
		b.state.forget = b.logs.Forget
		all = append(all, b)
		nodes.Servers = append(nodes.Servers, raft.Server{ID: raft.ServerID(id), Address: at})
	}
	for i, b := range all {
		b.connect(all)
		cfg := raft.DefaultConfig()
		Configure(cfg)
		cfg.LocalID, cfg.Logger = nodes.Servers[i].ID, hclog.NewNullLogger()
		cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLeaseTimeout = 400*time.Millisecond, 400*time.Millisecond, 300*time.Millisecond
		cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = 1000, time.Hour, 0
		b.trans = NewTransport(b.own, Node{ID: b.id(), Candidate: fixed{}, Log: b.logs, Terms: newTerms(b.running.Load), Raft: b.running.Load, LastIncluded: b.state.applied, Replicated: func(time.Duration) {}})
		stable := raft.NewInmemStore()
		if err := raft.BootstrapCluster(cfg, b.logs, stable, b.copies, b.trans, nodes); err != nil {
			t.Fatal(err)
		}
		r, err := raft.NewRaft(cfg, &b.state, b.logs, stable, b.copies, b.trans)
		if err != nil {
			t.Fatal(err)
		}
		b.Raft = r
		b.running.Store(r)
		t.Cleanup(func() {
			f := r.Shutdown()
			if err := errors.Join(b.trans.Close(), f.Error()); err != nil {
				t.Error(err)
			}
		})
	}
	eventually.True(t, "one to lead", func() bool {
		leads := func(b *bare) bool { return b.State() == raft.Leader }
		at := slices.IndexFunc(all, leads)
		if at > 0 {
			all[0], all[at] = all[at], all[0]
		}
		return at >= 0
	})
	return all
}

// connect connects b with all others.
func (b *bare) connect(all []*bare) {
	for _, other := range all {
		if other != b {
			b.own.Connect(other.at, other.own)
			other.own.Connect(b.at, b.own)
		}
	}
}

// disconnect cuts b off from all others.
func (b *bare) disconnect(all []*bare) {
	b.own.DisconnectAll()
	for _, other := range all {
		other.own.Disconnect(b.at)
	}
}

// comeBack connects b again, and checks that came returns true soon after.
func (b *bare) comeBack(t *testing.T, all []*bare, what string, came func() bool) {
	t.Helper()
	b.connect(all)
	back := time.Now()
	eventually.True(t, what, came)
	if took := time.Since(back); took > time.Second {
		t.Errorf("%s took %v after heartbeats can", what, took)
	}
}

func (b *bare) id() raft.ServerID { return raft.ServerID(b.at[:1]) }

func (b *bare) apply(t *testing.T, data string) {
	t.Helper()
	if err := b.Apply([]byte(data), time.Minute).Error(); err != nil {
		t.Fatal(err)
	}
}

func (b *bare) last() uint64 { last, _ := b.logs.LastIndex(); return last }

func TestEntriesReachAPeerAsSoonAsHeartbeatsDo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := threeBare(t)
		leader, away := all[0], all[2]
		away.disconnect(all)
		leader.apply(t, "x")
		time.Sleep(45 * time.Second) // raft alone would try at 41 s, and then at 51 s
		term := leader.CurrentTerm()
		if leader.trans.unreachable.outageOver(away.id(), term) == nil {
			t.Error("the peer is not unreachable")
		}
		away.comeBack(t, all, "the entries to come", func() bool { return away.last() == leader.last() })
		if leader.CurrentTerm() != term {
			t.Error("there was an election, which sends all anew")
		}
	})
}

func TestASnapshotReachesAPeerAsSoonAsHeartbeatsDo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := threeBare(t)
		leader, away := all[0], all[2]
		away.disconnect(all)
		leader.apply(t, "x")
		if err := leader.Snapshot().Error(); err != nil { // and the log is empty
			t.Fatal(err)
		}
		time.Sleep(45 * time.Second) // raft alone would try at 41 s, and then at 51 s
		opened, open := leader.copies.opened.Load(), leader.copies.open.Load()
		if opened == 0 || opened > 8 || open != 0 {
			t.Errorf("for an unreachable peer %d snapshots were opened, and %d are open", opened, open)
		}
		away.comeBack(t, all, "the state to come", func() bool {
			index, _ := away.state.applied()
			return index == leader.AppliedIndex()
		})
		if away.state.restored == 0 {
			t.Error("it came by entries")
		}
	})
}

func TestAPeerIsNotWaitedForInVain(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(leader, other, away *bare) error
	}{
		{"removed", func(leader, _, away *bare) error { return leader.RemoveServer(away.id(), 0, 0).Error() }},
		{"led by another", func(leader, other, _ *bare) error {
			return leader.LeadershipTransferToServer(other.id(), other.at).Error()
		}},
		{"transport closed", func(leader, _, _ *bare) error { return leader.trans.Close() }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				all := threeBare(t)
				leader, away := all[0], all[2]
				away.disconnect(all)
				id, term := away.id(), leader.CurrentTerm()
				eventually.True(t, "the peer to be unreachable", func() bool { return leader.trans.unreachable.outageOver(id, term) != nil })
				ended := make(chan struct{})
				go func() { leader.trans.unreachable.wait(id, term); close(ended) }()
				time.Sleep(time.Second)
				select {
				case <-ended:
					t.Error("it is not waited for")
				default:
				}
				if err := tt.do(leader, all[1], away); err != nil {
					t.Fatal(err)
				}
				<-ended // if it never ends, all goroutines block, which fails the test
			})
		})
	}
}

func TestALeaderThatIsRemovedStaysUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := threeBare(t)[0]
		if err := leader.RemoveServer(leader.id(), 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		eventually.True(t, "it to step down", func() bool { return leader.State() != raft.Leader })
		time.Sleep(time.Second)
		if state := leader.State(); state != raft.Follower {
			t.Errorf("it is a %v", state)
		}
	})
}

func TestWhichPeersAreUnreachable(t *testing.T) {
	type result struct {
		term      uint64
		heartbeat bool
		lost      bool
	}
	for _, tt := range []struct {
		name string
		sent []result
		term uint64 // in which it is asked
		want bool
		back int // how often it came back
	}{
		{"nothing sent", nil, 1, false, 0},
		{"all responded", []result{{1, true, false}, {1, false, false}}, 1, false, 0},
		{"only heartbeats failed", []result{{1, true, true}, {1, true, true}}, 1, false, 0},
		{"responds after a lost heartbeat", []result{{1, true, true}, {1, true, false}}, 1, false, 0},
		{"only entries failed", []result{{1, false, true}}, 1, false, 0},
		{"everything failed", []result{{1, true, true}, {1, false, true}, {1, true, true}}, 1, true, 0},
		{"everything failed in an earlier term", []result{{1, true, true}, {1, false, true}}, 2, false, 0},
		{"responds to a heartbeat again", []result{{1, true, true}, {1, false, true}, {1, true, false}}, 1, false, 1},
		{"responds to entries again", []result{{1, false, true}, {1, true, true}, {1, false, false}}, 1, false, 1},
		{"only heartbeats failed in a later term", []result{{1, true, true}, {1, false, true}, {2, true, true}}, 2, false, 1},
		{"everything failed in a later term too", []result{{1, true, true}, {1, false, true}, {2, true, true}, {2, false, true}}, 2, true, 1},
		{"late results of an earlier term", []result{{2, true, true}, {2, false, true}, {1, true, false}, {1, true, true}}, 2, true, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			back := 0
			u := newUnreachable(nil, nil, func(raft.ServerID) { back++ })
			var over <-chan struct{}
			for _, sent := range tt.sent {
				var err error
				if sent.lost {
					err = errors.New("connection refused")
				}
				u.note("b", sent.term, sent.heartbeat, err)
				if now := u.outageOver("b", sent.term); now != nil {
					over = now
				}
			}
			if got := u.outageOver("b", tt.term) != nil; got != tt.want || back != tt.back {
				t.Errorf("unreachable: %v, want %v; back %d times, want %d", got, tt.want, back, tt.back)
			}
			if !tt.want {
				u.wait("b", tt.term)
				if over != nil && tt.back > 0 {
					<-over
				}
			}
			if u.outageOver("c", tt.term) != nil {
				t.Error("another peer is unreachable")
			}
		})
	}
}
