//go:build !wasip1

package state

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/logstore"
	"github.com/onced/onced/fsm"
)

// Salvage replaces the damaged store in dir, which must be a copy (Fork), by a new one. That has all that is
// readable, and the rest of the log. fsm.Salvage says what becomes of the lost keys.
func Salvage(ctx context.Context, dir string, log *logstore.Store) (loss fsm.Loss, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("salvage store: %w", err)
		}
	}()
	s := &State{dir: dir, disk: defaultDisk()}
	c, err := s.readCurrent()
	if err == nil {
		err = s.removeLeftovers(c)
	}
	if err != nil {
		return loss, err
	}
	ignore := func(error) {} // the calls that meet a failure return it too
	damaged, err := fsm.OpenPebble(s.storeDir(c.Store), fsm.PebbleOptions{ReadOnly: true, Damaged: true, OnFatal: ignore})
	if err != nil {
		return loss, err
	}
	defer damaged.Close()
	c.Store++
	into, err := s.disk.Open(s.storeDir(c.Store), StoreOptions{OnFatal: ignore})
	if err != nil {
		return loss, err
	}
	defer func() { err = errors.Join(err, into.Close()) }()
	into.Hurry()

	salvage, err := fsm.NewSalvage(into, func(yield func(fsm.Pair, error) bool) {
		for p, err := range damaged.Readable() {
			if !yield(p, errors.Join(err, ctx.Err())) {
				return
			}
		}
	})
	if err != nil {
		return loss, err
	}
	s.installed = c.Installed
	s.noteApplied(salvage.Meta())
	if err := s.CheckLog(log); err != nil {
		return loss, err
	}
	err = log.Verify(s.Applied()+1, func(entry *raft.Log) error {
		if entry.Type != raft.LogCommand && entry.Type != raft.LogConfiguration {
			return nil
		}
		return errors.Join(salvage.Apply(convert([]*raft.Log{entry})[0]), ctx.Err())
	})
	if err != nil {
		return loss, err
	}
	if loss, err = salvage.Finish(); err != nil {
		return loss, err
	}
	return loss, errors.Join(into.Sync(), s.writeCurrent(c))
}
