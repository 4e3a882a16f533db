//go:build !wasip1

package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"syscall"
	"unsafe"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/block/blockkind"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Scrub reads every table file from the disk, the oldest first. Nothing else reads the files of a full
// generation until a request or a compaction needs them. It calls found with an ErrCorrupt for each file
// that is missing, that the disk cannot read, or that has a block with a wrong checksum.
//
// It calls pause after each read of n bytes, and ends with the error that pause returns. It holds no
// snapshot: compactions go on deleting files meanwhile.
func (p *Pebble) Scrub(pause func(n int) error, found func(error)) error {
	tables, err := p.tableFiles()
	if err != nil {
		return err
	}
	stuck, intact := p.events.stuck.Load(), true
	for _, table := range tables {
		path := p.fs.PathJoin(p.dir, tableName(table))
		err := p.scrubFile(path, pause)
		missing := errors.Is(err, fs.ErrNotExist)
		_, failedCall := errors.AsType[syscall.Errno](err)
		switch {
		case err == nil, missing && !p.hasTable(table): // a compaction has deleted it
		case missing, failedCall && !IsEnvironmental(err), pebble.IsCorruptionError(err):
			intact = false
			found(fmt.Errorf("store file %s: %w: %w", path, ErrCorrupt, err))
		default:
			return fmt.Errorf("scrub store file %s: %w", path, err)
		}
	}
	if intact { // if the damage has not passed, the next compaction meets it again
		p.events.stuck.CompareAndSwap(stuck, nil)
	}
	return nil
}

// IsEnvironmental reports whether a system call has failed although the file may be intact: because of a full
// or read-only disk, a permission, a lock, a limit of the process, or an unsupported call. The errors of a
// failing disk are harder to list: a direct read gets the device's own, such as ENODATA or EILSEQ, not EIO.
func IsEnvironmental(err error) bool {
	errno, _ := errors.AsType[syscall.Errno](err)
	return slices.Contains([]syscall.Errno{
		syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EACCES, syscall.EPERM, syscall.EAGAIN, syscall.ENOLCK,
		syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EFBIG, syscall.EINVAL, syscall.EOPNOTSUPP,
	}, errno)
}

// tableFiles returns the tables that the store has now, the oldest first.
func (p *Pebble) tableFiles() ([]pebble.SSTableInfo, error) {
	levels, err := p.db.SSTables()
	tables := slices.Concat(levels...)
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return cmp.Compare(a.BackingSSTNum, b.BackingSSTNum) })
	return tables, storeError("list store files", err)
}

func tableName(table pebble.SSTableInfo) string { return fmt.Sprintf("%s.sst", table.BackingSSTNum) }

func (p *Pebble) hasTable(table pebble.SSTableInfo) bool {
	tables, _ := p.tableFiles()
	return slices.ContainsFunc(tables, func(t pebble.SSTableInfo) bool { return t.BackingSSTNum == table.BackingSSTNum })
}

func (p *Pebble) scrubFile(path string, pause func(n int) error) error {
	f, err := p.fs.Open(path)
	if err != nil {
		return err
	}
	bypassPageCache(f.Fd())
	return withTable(&scrubbedFile{File: f, pause: pause, window: alignedBuffer(scrubWindow)}, (*sstable.Reader).ValidateBlockChecksums)
}

// withTable calls use with the table in f, and closes f.
func withTable(f vfs.File, use func(*sstable.Reader) error) error {
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	r, err := sstable.NewReader(context.Background(), readable, sstable.ReaderOptions{})
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	return errors.Join(use(r), r.Close())
}

const (
	scrubWindow = 256 << 10 // the bytes of one read
	sectorSize  = 4096
)

// scrubbedFile reads whole windows, and pauses after each. Without the page cache, the offset, the length
// and the buffer of a read must be multiples of sectorSize.
type scrubbedFile struct {
	vfs.File
	pause  func(n int) error
	window []byte // what was read last
	start  int64  // its offset in the file
}

func (f *scrubbedFile) ReadAt(b []byte, offset int64) (n int, err error) {
	for n < len(b) {
		at := offset + int64(n)
		if at < f.start || at >= f.start+int64(len(f.window)) {
			f.start = at / scrubWindow * scrubWindow
			read, err := f.File.ReadAt(f.window[:scrubWindow], f.start) // the last window is short, with an error
			if f.window = f.window[:read]; at >= f.start+int64(read) {
				return n, cmp.Or(err, io.EOF)
			}
			if err := f.pause(read); err != nil {
				return n, err
			}
		}
		n += copy(b[n:], f.window[at-f.start:])
	}
	return n, nil
}

// alignedBuffer returns an empty buffer with room for size bytes, at a multiple of sectorSize in memory.
func alignedBuffer(size int) []byte {
	b := make([]byte, size+sectorSize)
	skip := -uintptr(unsafe.Pointer(&b[0])) % sectorSize
	return b[skip:skip]
}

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
