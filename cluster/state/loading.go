package state

import (
	"errors"
	"time"
)

// ErrLoading is the error of a read after a start, while the store still loads its list of keys.
var ErrLoading = errors.New("this node is still loading its keys")

func (l *store) isLoaded() bool {
	select {
	case <-l.data.Loaded():
		return true
	default:
		return false
	}
}

// loadTimeout is how long a read waits for a store that is loading. A small store takes less.
const loadTimeout = time.Second

func (l *store) waitLoaded() bool {
	if l.isLoaded() {
		return true
	}
	select {
	case <-l.data.Loaded():
		return true
	case <-time.After(loadTimeout):
		return false
	}
}

// AwaitLoaded waits until the state can be read. It returns ErrLoading if that takes longer than
// loadTimeout.
func (s *State) AwaitLoaded() error {
	l, err := s.acquire()
	if err != nil {
		return err
	}
	defer l.release()
	if !l.waitLoaded() {
		return ErrLoading
	}
	return nil
}

// Loading reports whether the state is still loading its list of keys, how many parts of that it
// has read, and how many there are. Until the end nothing is applied, and reads are refused.
func (s *State) Loading() (loads bool, read, all int) {
	l, err := s.acquire()
	if err != nil {
		return false, 0, 0
	}
	defer l.release()
	read, all = l.data.Loading()
	return !l.isLoaded(), read, all
}

// lockLoaded locks s.applying once the live store is loaded. It does not hold the lock while it
// waits, because a snapshot may replace that store meanwhile.
func (s *State) lockLoaded() error {
	for {
		s.applying.Lock()
		l, err := s.acquire()
		if err != nil {
			s.applying.Unlock()
			return err
		}
		loaded := l.data.Loaded()
		l.release()
		select {
		case <-loaded:
			return nil
		default:
		}
		s.applying.Unlock()
		select {
		case <-loaded:
		case <-s.opts.Closed:
			s.entriesDropped.Store(true) // raft may count the entries as applied all the same
			return errClosed
		}
	}
}
