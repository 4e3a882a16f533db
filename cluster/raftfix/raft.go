package raftfix

import (
	"context"
	"errors"
	"reflect"

	"github.com/hashicorp/raft"
)

// Configure sets those of raft's settings that have a pitfall, or that this package relies on.
func Configure(c *raft.Config) {
	c.MaxAppendEntries = maxBatch // the filter counts raft's batches by this size: see maxStep
	c.BatchApplyCh = false        // with it, futures may never complete at shutdown (hashicorp/raft#498)
	c.ShutdownOnRemove = false    // a removed node must stay up to say so
	c.NoLegacyTelemetry = true    // the legacy metrics have another name for each peer
}

// ErrStopped is the error of Await if the node stops first.
var ErrStopped = errors.New("node is stopping")

// Await returns the error of a future, that of ctx, or ErrStopped once stopped is closed.
// Future.Error alone may never return when raft shuts down (hashicorp/raft#498).
func Await(ctx context.Context, f raft.Future, stopped <-chan struct{}) error {
	// Error also returns once the future's ShutdownCh is closed, which raft leaves nil. Otherwise the
	// goroutine below could stay forever. The field is exported, but the types that have it are not.
	if v := reflect.Indirect(reflect.ValueOf(f)); v.Kind() == reflect.Struct {
		if field := v.FieldByName("ShutdownCh"); field.CanSet() && field.IsNil() {
			returned := make(chan struct{})
			defer close(returned)
			field.Set(reflect.ValueOf(returned))
		}
	}
	ch := make(chan error, 1)
	go func() { ch <- f.Error() }()
	select {
	case err := <-ch:
		return err
	case <-stopped:
		return ErrStopped
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Bootstrap is raft.BootstrapCluster, but also completes a bootstrap that was interrupted. Raft
// saves term 1, and then the first entry. If the process is killed in between, raft finds the
// term at the next start, and refuses to bootstrap. So Bootstrap hides that term. No vote is lost by
// that: the first election is in term 2. If the log has an entry, raft still refuses.
func Bootstrap(c *raft.Config, logs raft.LogStore, stable raft.StableStore, snaps raft.SnapshotStore, t raft.Transport, servers raft.Configuration) error {
	return raft.BootstrapCluster(c, logs, hideFirstTerm{stable}, snaps, t, servers)
}

// hideFirstTerm is a stable store that reads term 1 as 0, so raft takes it for a new one.
type hideFirstTerm struct{ raft.StableStore }

func (s hideFirstTerm) GetUint64(key []byte) (uint64, error) {
	value, err := s.StableStore.GetUint64(key)
	if value == 1 {
		value = 0 // the term is the only number that BootstrapCluster reads
	}
	return value, err
}

// WhileLeading calls begin each time this node becomes the leader, and the returned stop when it
// no longer is, until stopped is closed. changes is raft's LeaderCh. It keeps only the newest
// change, so two gains in a row mean that leadership was lost in between.
func WhileLeading(changes <-chan bool, stopped <-chan struct{}, begin func() (stop func())) {
	stop := func() {}
	defer func() { stop() }()
	for {
		select {
		case leads := <-changes:
			stop()
			stop = func() {}
			if leads {
				stop = begin()
			}
		case <-stopped:
			return
		}
	}
}
