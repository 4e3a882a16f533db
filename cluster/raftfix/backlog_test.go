package raftfix

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/internal/tests/eventually"
)

func TestAFollowerReadsABacklogInSteps(t *testing.T) {
	const size, count = 512 << 10, 80
	f := newFollower(t)
	all := entries(t, 2, slices.Repeat([]string{strings.Repeat("x", size)}, count)...)
	last := all[count-1].Index
	f.state.hold.Lock()
	resume := sync.OnceFunc(f.state.hold.Unlock)
	t.Cleanup(resume)
	if !f.send(all) {
		t.Fatal("the entries are refused")
	}
	for range 3 {
		f.sendAfter(last, 2, 2, nil, last)
	}
	if read := (f.raft.AppliedIndex() - 1) * size; read != maxBacklog {
		t.Errorf("raft has read %d bytes for a state machine that applies nothing, want %d", read, maxBacklog)
	}
	resume()
	eventually.True(t, "the backlog to be applied", func() bool {
		f.sendAfter(last, 2, 2, nil, last)
		applied, _ := f.state.applied()
		return applied == last
	})
}

// readLog counts the reads of a log.
type readLog struct {
	*raft.InmemStore
	reads atomic.Int64
}

func (l *readLog) GetLog(index uint64, entry *raft.Log) error {
	l.reads.Add(1)
	return l.InmemStore.GetLog(index, entry)
}

// gatedState applies nothing until open is closed.
type gatedState struct {
	containing
	open chan struct{}
}

func (s *gatedState) Apply(log *raft.Log) any {
	<-s.open
	return s.containing.Apply(log)
}

func TestANewLeaderReadsABacklogInSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, count = 512 << 10, 1000
		cfg := raft.DefaultConfig()
		Configure(cfg)
		cfg.LocalID, cfg.Logger = "n1", hclog.NewNullLogger()
		logs, stable, snapshots := &readLog{InmemStore: raft.NewInmemStore()}, raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		at, own := raft.NewInmemTransport("n1:1")
		state := &gatedState{open: make(chan struct{})}
		var running atomic.Pointer[raft.Raft]
		trans := NewTransport(own, Node{Raft: running.Load, LastIncluded: state.applied})
		if err := raft.BootstrapCluster(cfg, logs, stable, snapshots, trans, raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: at}}}); err != nil {
			t.Fatal(err)
		}
		data := make([]byte, size)
		for i := range uint64(count) {
			_ = logs.StoreLog(&raft.Log{Index: 2 + i, Term: 1, Data: data}) // it never fails
		}
		r, err := raft.NewRaft(cfg, state, trans.Paced(logs), stable, snapshots, trans)
		if err != nil {
			t.Fatal(err)
		}
		running.Store(r)
		defer func() { _, _ = r.Shutdown().Error(), trans.Close() }()
		logs.reads.Store(0)
		time.Sleep(5 * time.Second) // in the time of the bubble: it is elected
		if read := logs.reads.Load() * size; read < maxBacklog || read > 4*maxBacklog {
			t.Errorf("raft has read %d MiB for a state machine that applies nothing", read>>20)
		}
		close(state.open)
		if err := r.Barrier(time.Minute).Error(); err != nil {
			t.Error(err)
		}
		if applied, _ := state.applied(); applied != 1+count {
			t.Errorf("it has applied up to entry %d", applied)
		}
	})
}
