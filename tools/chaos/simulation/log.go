package simulation

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// log keeps raft's log on a simulated disk, below the product's package logstore. After a power cut
// only the first disk.log.synced entries are left.
type log struct {
	*disk
	// wrote is called with every entry that is stored.
	wrote func(*raft.Log)
}

// FirstIndex implements raft.LogStore.
func (l log) FirstIndex() (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.log.first, nil
}

// LastIndex implements raft.LogStore.
func (l log) LastIndex() (uint64, error) {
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
func (l log) IsMonotonic() bool { return true }

// GetLog implements raft.LogStore.
func (l log) GetLog(index uint64, into *raft.Log) error {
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
func (l log) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// StoreLogs implements raft.LogStore. It returns when the entries are synced. If the disk is
// failing, half of them are written and none synced. With fakesSyncs it reports success, but syncs
// only one time in 20.
func (l log) StoreLogs(all []*raft.Log) error {
	l.mu.Lock()
	failing := l.trouble.failing
	var kept int
	for _, e := range all {
		if failing != nil && kept == len(all)/2 {
			break // the rest was never written
		}
		if next := l.log.last() + 1; l.log.first != 0 && e.Index != next {
			l.mu.Unlock()
			return fmt.Errorf("entry %d does not follow entry %d", e.Index, next-1)
		}
		if l.log.first == 0 {
			l.log.first = e.Index
		}
		c := *e
		c.Data, c.Extensions = slices.Clone(e.Data), slices.Clone(e.Extensions)
		l.log.all = append(l.log.all, c)
		kept++
	}
	l.mu.Unlock()
	l.awaitWrite() // only takes time
	if failing != nil {
		failing.noteEffect()
		return errDisk
	}
	for _, e := range all {
		l.wrote(e)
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
func (l log) DeleteRange(low, high uint64) error {
	l.awaitWrite()
	l.mu.Lock()
	defer l.mu.Unlock()
	e := &l.log
	if e.first == 0 {
		return nil
	}
	first, last := e.first, e.last()
	switch {
	case low <= first && high >= last:
		*e = entries{syncedMark: e.syncedMark}
		return nil
	case low <= first:
		n := int(high - first + 1)
		e.all, e.first = slices.Clone(e.all[n:]), high+1
		e.synced = max(0, e.synced-n)
	default:
		e.all = e.all[:low-first]
		e.synced = min(e.synced, len(e.all))
	}
	return nil
}

// spoil flips a bit in a random entry. It returns false if there is nothing to flip.
func (d *disk) spoil() bool {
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
