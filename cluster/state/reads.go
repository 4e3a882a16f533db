package state

import (
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// The methods in this file read the state. Each calls the method of fsm.Machine with the same name,
// which documents it.

// Read returns what f reads from the live store, once its list of keys is loaded. An error of f
// means that stored data cannot be read any more, so the node must stop.
func (s *State) Read[T any](f func(*fsm.Machine) (T, error)) (got T, err error) {
	live, err := s.acquire()
	if err != nil {
		return got, err
	}
	defer live.release()
	if err := live.awaitReadable(); err != nil {
		return got, err
	}
	if got, err = f(live.machine); err != nil {
		s.failStore(live.number, err)
	}
	return got, err
}

// fromLive returns what f returns for the live store, or zero once the state is closed.
func (s *State) fromLive[T any](f func(*openedStore) T) (got T) {
	if live, err := s.acquire(); err == nil {
		defer live.release()
		got = f(live)
	}
	return got
}

func (s *State) AdvanceReads(time int64) {
	if live, err := s.acquire(); err == nil {
		defer live.release()
		live.machine.AdvanceReads(time)
	}
}

// lookupsAtOnce limits the records that are being read. Each may have a large response, and on a slow
// disk every request in flight would hold a buffer for one.
const lookupsAtOnce = 64

func (s *State) Lookup(namespace, key string) (*fsm.Record, error) {
	s.lookups <- struct{}{}
	defer func() { <-s.lookups }()
	return s.Read(func(m *fsm.Machine) (*fsm.Record, error) { return m.Lookup(namespace, key) })
}

func (s *State) Blocked(after fsm.Key, limit int) ([]fsm.Held, error) {
	return s.Read(func(m *fsm.Machine) ([]fsm.Held, error) { return m.Blocked(after, limit) })
}

func (s *State) Due(now int64) (since int64, due bool, err error) {
	since, err = s.Read(func(m *fsm.Machine) (since int64, err error) {
		since, due, err = m.Due(now)
		return since, err
	})
	return since, due, err
}

// HashWithMeta reads all keys, and operators ask every node for it. So like a scrub, it only reports damage.
func (s *State) HashWithMeta() (sum [32]byte, meta *fsm.Meta, err error) {
	live, err := s.acquire()
	if err != nil {
		return sum, nil, err
	}
	defer live.release()
	if err := live.awaitReadable(); err != nil {
		return sum, nil, err
	}
	if sum, meta, err = live.machine.HashWithMeta(); store.IsDamage(err) {
		s.report(live, err)
	}
	return sum, meta, err
}

// Meta is empty once the state is closed.
func (s *State) Meta() *fsm.Meta {
	if meta := s.fromLive(func(live *openedStore) *fsm.Meta { return live.machine.Meta() }); meta != nil {
		return meta
	}
	return new(fsm.Meta)
}

// Authenticate returns nil once the state is closed.
func (s *State) Authenticate(text string, now int64) *fsm.Token {
	return s.fromLive(func(live *openedStore) *fsm.Token { return live.machine.Authenticate(text, now) })
}

// Tokens is empty once the state is closed.
func (s *State) Tokens() []*fsm.Token {
	return s.fromLive(func(live *openedStore) []*fsm.Token { return live.machine.Tokens() })
}
