//go:build !wasip1

package logstore

import (
	"errors"
	"fmt"
	"os"
	"time"

	boltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/onced/onced/internal/durable"
)

// openBolt opens a file of raft-boltdb, or creates it.
func openBolt(path string) (s *boltdb.BoltStore, err error) {
	if !exists(path) {
		if err := makeBolt(path); err != nil {
			return s, fmt.Errorf("make %s: %w", path, err)
		}
	}
	return openExistingBolt(path, false)
}

func openExistingBolt(path string, readOnly bool) (s *boltdb.BoltStore, err error) {
	options := boltOptions()
	options.ReadOnly = readOnly
	err = guard(func() error { // turns a panic on a damaged file into an error
		if err := checkBolt(path); err != nil {
			return err
		}
		s, err = boltdb.New(boltdb.Options{Path: path, BoltOptions: options})
		return err
	})
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return s, fmt.Errorf("%s is in use by another process", path)
	}
	if err != nil {
		return s, fmt.Errorf("open %s: %w", path, err)
	}
	return s, nil
}

// makeBolt creates the file under another name, and then renames it. So a process that is killed
// meanwhile leaves no half-made file, which bbolt could not open.
func makeBolt(path string) error {
	fresh := path + ".new"
	if err := os.RemoveAll(fresh); err != nil {
		return err
	}
	s, err := boltdb.New(boltdb.Options{Path: fresh, BoltOptions: boltOptions()})
	if err != nil {
		return err
	}
	if err := s.Close(); err != nil {
		return err
	}
	return durable.Rename(fresh, path)
}

func boltOptions() *bbolt.Options {
	return &bbolt.Options{
		Timeout: time.Second, // for the lock on the file
		// Do not write the list of free pages with each commit. After a burst of entries it is
		// long.
		NoFreelistSync: true,
		FreelistType:   bbolt.FreelistMapType,
	}
}
