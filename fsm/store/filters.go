//go:build !wasip1

package store

import (
	"context"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/block/blockkind"
)

// CheckFilters returns an ErrCorrupt if the Bloom filter of a table is damaged. A read of all keys misses that,
// because only a lookup needs the filter. The store must be ReadOnly, so that no table is deleted meanwhile.
// It reads no data blocks, and a filter has only 10 bits for each key.
// It calls pause after each table, and ends with the error that pause returns.
func (p *Pebble) CheckFilters(pause func() error) error {
	tables, err := p.tableFiles()
	if err != nil {
		return err
	}
	for _, table := range tables {
		path := p.fs.PathJoin(p.dir, tableName(table))
		f, err := p.fs.Open(path)
		if err == nil {
			err = withTable(f, readFilters)
		}
		if err != nil {
			return storeError("check store file "+path, err)
		}
		if err := pause(); err != nil {
			return err
		}
	}
	return nil
}

func readFilters(r *sstable.Reader) error {
	layout, err := r.Layout()
	if err != nil {
		return err
	}
	noMetadata := func(*block.Metadata, []byte) error { return nil }
	for _, filter := range layout.Filter {
		read, err := r.BlockReader().Read(context.Background(), block.NoReadEnv, nil, filter.Handle, blockkind.Filter, noMetadata)
		if err != nil {
			return err
		}
		read.Release()
	}
	return nil
}
