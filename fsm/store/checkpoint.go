//go:build !wasip1

package store

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/record"
)

// Checkpoint makes a copy of the store in dir, by hard links. dir must not exist. The copy has all
// that was committed before the call, and perhaps more.
//
// The error is an ErrCorrupt if the store's MANIFEST is damaged, a file is missing, or a table has the wrong
// length. Pebble calls none of these corruption, but each later copy would fail in the same way.
func (p *Pebble) Checkpoint(dir string) error {
	if err := p.loading.wait(); err != nil {
		return err
	}
	// Without a write-ahead log a checkpoint has only what is in tables.
	if err := p.Sync(); err != nil {
		return err
	}
	if err := p.checkLengths(); err != nil {
		return storeError("checkpoint store", err)
	}
	if err := p.db.Checkpoint(dir); err != nil {
		return storeError("checkpoint store", p.explainCheckpoint(err))
	}
	return storeError("checkpoint store", p.linkIndexFiles(dir))
}

// checkLengths returns an ErrCorrupt if a table's file is not as long as the MANIFEST says. It skips a
// missing file, which a compaction may just have deleted, and a virtual table, which is only a part of its file.
func (p *Pebble) checkLengths() error {
	tables, err := p.tableFiles()
	if err != nil {
		return err
	}
	for _, table := range tables {
		path := p.fs.PathJoin(p.dir, tableName(table))
		if info, err := p.fs.Stat(path); err == nil && !table.Virtual && uint64(info.Size()) != table.Size {
			return fmt.Errorf("%w: %s has %d bytes instead of %d", ErrCorrupt, path, info.Size(), table.Size)
		}
	}
	return nil
}

// explainCheckpoint makes an error of DB.Checkpoint an ErrCorrupt if the store is to blame. That call reads only
// the finished records of the MANIFEST, and keeps compactions from deleting files, so a busy store looks intact.
func (p *Pebble) explainCheckpoint(err error) error {
	if errors.Is(err, record.ErrInvalidChunk) || errors.Is(err, record.ErrZeroedChunk) || errors.Is(err, record.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: the MANIFEST in %s is damaged: %w", ErrCorrupt, p.dir, err) // no other file has records
	}
	var path string
	if failed, ok := errors.AsType[*os.LinkError](err); ok {
		path = failed.Old
	} else if failed, ok := errors.AsType[*fs.PathError](err); ok {
		path = failed.Path
	}
	if errors.Is(err, fs.ErrNotExist) && filepath.Dir(path) == filepath.Clean(p.dir) {
		// A link fails with the same error if only the copy's directory was removed.
		if _, err := p.fs.Stat(path); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%w: %s is missing", ErrCorrupt, path)
		}
	}
	return err
}
