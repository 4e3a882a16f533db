package cluster

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/onced/onced/fsm"
)

// waiters lets requests wait for a key (wait), or for a log entry (awaitEntry). Nothing polls: every
// node applies every entry, and then wakes its own requests. Waiting for an entry is waiting for the
// zero key, which setVisible signals after each batch of entries, and after each installed snapshot.
type waiters struct {
	// visible is the index of the last entry that has taken full effect on this node (Node.applied).
	visible atomic.Uint64

	mu   sync.Mutex
	keys map[fsm.Key]map[chan struct{}]struct{} // the channels that wait for each key
}

// wait returns a channel that gets a signal whenever the record of one of the keys is no longer
// claimed, or is gone. The caller must call the function when it no longer waits.
func (w *waiters) wait(keys ...fsm.Key) (<-chan struct{}, func()) {
	ch := make(chan struct{}, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, key := range keys {
		if w.keys[key] == nil {
			w.keys[key] = map[chan struct{}]struct{}{}
		}
		w.keys[key][ch] = struct{}{}
	}
	return ch, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, key := range keys {
			delete(w.keys[key], ch)
			if len(w.keys[key]) == 0 {
				delete(w.keys, key)
			}
		}
	}
}

// changed wakes the requests that wait for one of the keys.
func (w *waiters) changed(keys []fsm.Key) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, key := range keys {
		for ch := range w.keys[key] {
			signal(ch)
		}
	}
}

// wakeAll wakes all requests, because any key may have changed.
func (w *waiters) wakeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, set := range w.keys {
		for ch := range set {
			signal(ch)
		}
	}
}

func (w *waiters) setVisible(index uint64) {
	w.visible.Store(index)
	w.changed([]fsm.Key{{}})
}

// awaitEntry returns once the log entry at index is visible.
func (w *waiters) awaitEntry(ctx context.Context, index uint64) error {
	if w.visible.Load() >= index {
		return nil
	}
	applied, stopWaiting := w.wait(fsm.Key{})
	defer stopWaiting()
	for w.visible.Load() < index {
		select {
		case <-applied:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
