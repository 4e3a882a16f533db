package state

import (
	"errors"
	"time"

	"github.com/onced/onced/fsm"
)

// After a start, the store loads its index of keys into memory, which can take seconds. Meanwhile a
// read waits up to 1 s and then fails. Log entries are applied only after the index is loaded.

var ErrLoading = errors.New("this node is still loading its keys")

func (st *openedStore) isLoaded() bool {
	select {
	case <-st.data.Loaded():
		return true
	default:
		return false
	}
}

// loadTimeout is how long a read waits. A small store loads in less.
const loadTimeout = time.Second

// awaitReadable returns ErrDamaged, ErrLoading after loadTimeout, or nil.
func (st *openedStore) awaitReadable() error {
	switch {
	case st.damaged:
		return ErrDamaged
	case st.isLoaded():
		return nil
	}
	select {
	case <-st.data.Loaded():
		return nil
	case <-time.After(loadTimeout):
		return ErrLoading
	}
}

// AwaitLoaded waits until the state can be read. It returns ErrLoading if that takes longer than
// loadTimeout.
func (s *State) AwaitLoaded() error {
	_, err := s.Read(func(*fsm.Machine) (any, error) { return nil, nil }) // every read waits for that
	return err
}

// Loading reports whether the state is loading, how many parts of the index it has read, and their total.
func (s *State) Loading() (loads bool, read, all int) {
	live, err := s.acquire()
	if err != nil {
		return false, 0, 0
	}
	defer live.release()
	read, all = live.data.Loading()
	return !live.isLoaded() && !live.damaged, read, all // a damaged store is never loaded
}

// lockLoaded locks s.applying once the store in use is loaded. It does not hold the lock while it
// waits, because a snapshot may replace that store meanwhile. After an error the lock is not held.
func (s *State) lockLoaded() error {
	for {
		s.applying.Lock()
		live, err := s.acquire()
		if err != nil {
			s.applying.Unlock()
			return err
		}
		loaded, ready := live.data.Loaded(), live.isLoaded()
		live.release()
		if ready {
			return nil
		}
		s.applying.Unlock()
		select {
		case <-loaded:
		case <-s.opts.Closed:
			// The node is stopping, so the caller's entries are not applied. Raft may still count them
			// as applied. The flag prevents later entries and snapshots, which would hide this gap.
			s.entriesDropped.Store(true)
			return errClosed
		}
	}
}
