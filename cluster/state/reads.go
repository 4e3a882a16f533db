package state

import (
	"context"

	"github.com/onced/onced/fsm"
)

// The methods in this file call those of fsm.Machine with the same name, on the live store: the one
// in use now. If a snapshot of the leader replaces it meanwhile, it stays open until they return.

// read returns what f reads from the live store, once its list of keys is loaded. An error of f
// means that stored data cannot be read any more, so the node must stop.
func read[T any](s *State, f func(*fsm.Machine) (T, error)) (got T, err error) {
	l, err := s.acquire()
	if err != nil {
		return got, err
	}
	defer l.release()
	if !l.waitLoaded() {
		return got, ErrLoading
	}
	if got, err = f(l.machine); err != nil {
		s.fail(err)
	}
	return got, err
}

// fromLive returns what f returns for the live store, or zero once the state is closed.
func fromLive[T any](s *State, f func(*store) T) (got T) {
	if l, err := s.acquire(); err == nil {
		defer l.release()
		got = f(l)
	}
	return got
}

// Lookup is fsm.Machine's Lookup on the live state.
func (s *State) Lookup(namespace, key string) (*fsm.Record, error) {
	return read(s, func(m *fsm.Machine) (*fsm.Record, error) { return m.Lookup(namespace, key) })
}

// SameLater is fsm.Machine's SameLater on the live state.
func (s *State) SameLater(namespace string, rec *fsm.Record) ([]fsm.Key, error) {
	return read(s, func(m *fsm.Machine) ([]fsm.Key, error) { return m.SameLater(namespace, rec) })
}

// Find is fsm.Machine's Find on the live state.
func (s *State) Find(ctx context.Context, sought fsm.Sought, after fsm.Key, limit int) (found []fsm.Held, more bool, err error) {
	found, err = read(s, func(m *fsm.Machine) (found []fsm.Held, err error) {
		found, more, err = m.Find(ctx, sought, after, limit)
		return found, err
	})
	return found, more, err
}

// Records is fsm.Machine's List on the live state. (Raft needs the name List.)
func (s *State) Records(namespace string, q fsm.ListQuery) (listed []fsm.Listed, more bool, err error) {
	listed, err = read(s, func(m *fsm.Machine) (found []fsm.Listed, err error) {
		found, more, err = m.List(namespace, q)
		return found, err
	})
	return listed, more, err
}

// Blocked is fsm.Machine's Blocked on the live state.
func (s *State) Blocked(after fsm.Key, limit int) ([]fsm.Held, error) {
	return read(s, func(m *fsm.Machine) ([]fsm.Held, error) { return m.Blocked(after, limit) })
}

// Resource is fsm.Machine's Resource on the live state.
func (s *State) Resource(namespace, id string) (*fsm.Resource, error) {
	return read(s, func(m *fsm.Machine) (*fsm.Resource, error) { return m.Resource(namespace, id) })
}

// Resources is fsm.Machine's Resources on the live state.
func (s *State) Resources(namespace, after string, limit int) (listed []fsm.ListedResource, more bool, err error) {
	listed, err = read(s, func(m *fsm.Machine) (found []fsm.ListedResource, err error) {
		found, more, err = m.Resources(namespace, after, limit)
		return found, err
	})
	return listed, more, err
}

// Due is fsm.Machine's Due on the live state.
func (s *State) Due(now int64) (since int64, due bool, err error) {
	since, err = read(s, func(m *fsm.Machine) (since int64, err error) {
		since, due, err = m.Due(now)
		return since, err
	})
	return since, due, err
}

// Hash is fsm.Machine's Hash on the live state.
func (s *State) Hash() ([32]byte, error) { return read(s, (*fsm.Machine).Hash) }

// Meta is fsm.Machine's Meta on the live state, empty once that is closed.
func (s *State) Meta() *fsm.Meta {
	if meta := fromLive(s, func(l *store) *fsm.Meta { return l.machine.Meta() }); meta != nil {
		return meta
	}
	return new(fsm.Meta)
}

// Authenticate is fsm.Machine's Authenticate on the live state, nil once that is closed.
func (s *State) Authenticate(text string, now int64) *fsm.Token {
	return fromLive(s, func(l *store) *fsm.Token { return l.machine.Authenticate(text, now) })
}

// Tokens is fsm.Machine's Tokens on the live state, empty once that is closed.
func (s *State) Tokens() []*fsm.Token {
	return fromLive(s, func(l *store) []*fsm.Token { return l.machine.Tokens() })
}
