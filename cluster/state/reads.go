package state

import (
	"context"

	"github.com/onced/onced/fsm"
)

// The methods in this file read the state. Each calls the method of fsm.Machine with the same name,
// which documents it. They use the live store, the one in use now. If a snapshot of the leader replaces
// that meanwhile, it stays open until they return.

// read returns what f reads from the live store, once its list of keys is loaded. An error of f
// means that stored data cannot be read any more, so the node must stop.
func read[T any](s *State, f func(*fsm.Machine) (T, error)) (got T, err error) {
	live, err := s.acquire()
	if err != nil {
		return got, err
	}
	defer live.release()
	if !live.waitLoaded() {
		return got, ErrLoading
	}
	if got, err = f(live.machine); err != nil {
		s.fail(err)
	}
	return got, err
}

// fromLive returns what f returns for the live store, or zero once the state is closed.
func fromLive[T any](s *State, f func(*store) T) (got T) {
	if live, err := s.acquire(); err == nil {
		defer live.release()
		got = f(live)
	}
	return got
}

func (s *State) Lookup(namespace, key string) (*fsm.Record, error) {
	return read(s, func(m *fsm.Machine) (*fsm.Record, error) { return m.Lookup(namespace, key) })
}

func (s *State) SameLater(namespace string, rec *fsm.Record) ([]fsm.Key, error) {
	return read(s, func(m *fsm.Machine) ([]fsm.Key, error) { return m.SameLater(namespace, rec) })
}

func (s *State) Find(ctx context.Context, sought fsm.Sought, after fsm.Key, limit int) (found []fsm.Held, more bool, err error) {
	found, err = read(s, func(m *fsm.Machine) (found []fsm.Held, err error) {
		found, more, err = m.Find(ctx, sought, after, limit)
		return found, err
	})
	return found, more, err
}

// Records is fsm.Machine's List. Raft needs that name for its list of snapshots.
func (s *State) Records(namespace string, q fsm.ListQuery) (listed []fsm.Listed, more bool, err error) {
	listed, err = read(s, func(m *fsm.Machine) (found []fsm.Listed, err error) {
		found, more, err = m.List(namespace, q)
		return found, err
	})
	return listed, more, err
}

func (s *State) Blocked(after fsm.Key, limit int) ([]fsm.Held, error) {
	return read(s, func(m *fsm.Machine) ([]fsm.Held, error) { return m.Blocked(after, limit) })
}

func (s *State) Resource(namespace, id string) (*fsm.Resource, error) {
	return read(s, func(m *fsm.Machine) (*fsm.Resource, error) { return m.Resource(namespace, id) })
}

func (s *State) Resources(namespace, after string, limit int) (listed []fsm.ListedResource, more bool, err error) {
	listed, err = read(s, func(m *fsm.Machine) (found []fsm.ListedResource, err error) {
		found, more, err = m.Resources(namespace, after, limit)
		return found, err
	})
	return listed, more, err
}

func (s *State) Due(now int64) (since int64, due bool, err error) {
	since, err = read(s, func(m *fsm.Machine) (since int64, err error) {
		since, due, err = m.Due(now)
		return since, err
	})
	return since, due, err
}

func (s *State) Hash() ([32]byte, error) { return read(s, (*fsm.Machine).Hash) }

// Meta is empty once the state is closed.
func (s *State) Meta() *fsm.Meta {
	if meta := fromLive(s, func(live *store) *fsm.Meta { return live.machine.Meta() }); meta != nil {
		return meta
	}
	return new(fsm.Meta)
}

// Authenticate returns nil once the state is closed.
func (s *State) Authenticate(text string, now int64) *fsm.Token {
	return fromLive(s, func(live *store) *fsm.Token { return live.machine.Authenticate(text, now) })
}

// Tokens is empty once the state is closed.
func (s *State) Tokens() []*fsm.Token {
	return fromLive(s, func(live *store) []*fsm.Token { return live.machine.Tokens() })
}
