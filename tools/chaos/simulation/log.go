package simulation

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// logStore implements raft.LogStore on a simulated disk. The product's package logstore runs on top
// of it. The entries are in disk.log, which also counts how many of them are synced: only those are
// left after a power cut.
type logStore struct {
	*disk
	// onStore is called with every entry that is stored.
	onStore func(*raft.Log)
}

// FirstIndex implements raft.LogStore.
func (l logStore) FirstIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.log.first, nil
}

// LastIndex implements raft.LogStore.
func (l logStore) LastIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.log.last(), nil
}

func (e *entries) last() uint64 {
	if e.first == 0 {
		return 0
	}
	return e.first + uint64(len(e.all)) - 1
}

// IsMonotonic implements raft.MonotonicLogStore. The log allows no gaps.
func (l logStore) IsMonotonic() bool { return true }

// GetLog implements raft.LogStore.
func (l logStore) GetLog(index uint64, into *raft.Log) error {
	defer l.awaitRead()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.log.first == 0 || index < l.log.first || index > l.log.last() {
		return raft.ErrLogNotFound
	}
	e := l.log.all[index-l.log.first]
	e.Data, e.Extensions = slices.Clone(e.Data), slices.Clone(e.Extensions)
	*into = e
	return nil
}

// StoreLog implements raft.LogStore.
func (l logStore) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// StoreLogs implements raft.LogStore. It returns when the entries are synced. Two faults change that:
//   - If the disk is failing, half of the entries are written and none synced. It returns an error.
//   - With disk.fakesSyncs it reports success, but syncs only one time in 20.
func (l logStore) StoreLogs(batch []*raft.Log) error {
	l.mu.Lock()
	failing := l.trouble.failing
	var written int
	for _, e := range batch {
		if failing != nil && written == len(batch)/2 {
			break // the rest was never written
		}
		if next := l.log.last() + 1; l.log.first != 0 && e.Index != next {
			l.mu.Unlock()
			return fmt.Errorf("entry %d does not follow entry %d", e.Index, next-1)
		}
		if l.log.first == 0 {
			l.log.first = e.Index
		}
		stored := *e
		stored.Data, stored.Extensions = slices.Clone(e.Data), slices.Clone(e.Extensions)
		l.log.all = append(l.log.all, stored)
		written++
	}
	l.mu.Unlock()
	l.awaitWrite() // the time that the write and its sync take
	if failing != nil {
		failing.noteEffect()
		return errDisk
	}
	for _, e := range batch {
		l.onStore(e)
	}
	if l.fakesSyncs && !l.dice.happens(0.05) {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.log.synced = len(l.log.all)
	return nil
}

// DeleteRange implements raft.LogStore. It deletes from the beginning, or up to the end.
func (l logStore) DeleteRange(low, high uint64) error {
	l.awaitWrite()
	l.mu.Lock()
	defer l.mu.Unlock()
	log := &l.log
	first, last := log.first, log.last()
	if first == 0 || high < first || low > last { // another call may have deleted them first
		return nil
	}
	switch {
	case low <= first && high >= last: // everything
		*log = entries{syncedHighWater: log.syncedHighWater}
		return nil
	case low <= first: // the beginning
		n := int(high - first + 1)
		log.all, log.first = slices.Clone(log.all[n:]), high+1
		log.synced = max(0, log.synced-n)
	default: // the end
		log.all = log.all[:low-first]
		log.synced = min(log.synced, len(log.all))
	}
	return nil
}

// flipBitInLog damages a random entry. It returns false if there is nothing to flip.
func (d *disk) flipBitInLog() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.log.all) == 0 {
		return false
	}
	e := &d.log.all[d.dice.below(len(d.log.all))]
	if len(e.Data) == 0 {
		return false
	}
	e.Data = slices.Clone(e.Data)
	e.Data[d.dice.below(len(e.Data))] ^= 1 << d.dice.below(8)
	return true
}
