//go:build !wasip1

package store_test

import (
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

func init() {
	store.HashState = func(p *store.Pebble) ([32]byte, error) {
		m, err := fsm.Open(p)
		if err != nil {
			return [32]byte{}, err
		}
		return m.Hash()
	}
	store.VerifyState = func(p *store.Pebble) error {
		m, err := fsm.Open(p)
		if err != nil {
			return err
		}
		return m.Verify(nil)
	}
}
