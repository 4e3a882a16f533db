package state

import (
	"context"
	"io"
	"log/slog"

	"github.com/onced/onced/fsm"
)

// Disk is where a State keeps its stores: the live one, one that is being received from the leader, and
// copies that are being sent. On a real disk they are Pebble databases. Tests simulate disks that fail.
type Disk interface {
	// MakeDir creates the directory of the stores, in a parent that exists. It is on
	// disk when MakeDir returns.
	MakeDir(path string) error
	// Names returns the names in a directory, in order.
	Names(dir string) ([]string, error)
	// Remove removes a store or anything else at path, if there is anything.
	Remove(path string) error

	// ReadFile reads a file. The error is fs.ErrNotExist if there is none.
	ReadFile(path string) ([]byte, error)
	// WriteFile replaces a file in one step. The data is on disk when WriteFile returns.
	WriteFile(path string, data []byte) error

	// Open opens a store, or creates it.
	Open(path string, o StoreOptions) (Store, error)
	// Pack returns a store that is not open as a stream of known size. Closing the
	// stream removes the store.
	Pack(path string) (content io.ReadCloser, size int64, err error)
	// Unpack creates a store from the stream r, on disk when Unpack returns. It
	// refuses a damaged stream.
	Unpack(r io.Reader, path string) error
}

// Store is one store on a Disk.
type Store interface {
	fsm.Store
	// Checkpoint copies the store to path, which must not exist. The copy
	// has all that was committed before the call, and perhaps more. It is on
	// disk when Checkpoint returns.
	Checkpoint(path string) error
	// Loaded returns a channel that is closed once the store has read its index of keys into
	// memory, which can take seconds after a start. Until then a lookup of a key waits. Loading
	// returns how many parts of the index have been read, and how many there are.
	Loaded() <-chan struct{}
	Loading() (read, all int)
	// Hurry ends the pauses of background work. Call it before Close, which waits for that work.
	Hurry()
	// Size returns how many bytes the store takes on disk. Flushed returns how many bytes it has
	// written from memory to disk since it was opened, and Compactions how many compactions have
	// ended.
	Size() int64
	Flushed() uint64
	Compactions() int64
	// Scrub reads all files of the store, and calls found for each that is damaged. It calls pause
	// after each read of n bytes, and ends with the error that pause returns.
	Scrub(pause func(n int) error, found func(error)) error
	// Reclaim frees the space of deleted keys, until Size is below target. It skips the files in which
	// less than minShare of the keys are deleted.
	Reclaim(ctx context.Context, target int64, minShare float64) error
	// DropSwept frees the space that the sweeps of expired keys have left.
	DropSwept(ctx context.Context) error
	// Purge removes erased values from the store's files.
	Purge(ctx context.Context) error
	// Halted reports whether the store has failed in a way that blocks some of its goroutines
	// forever.
	Halted() bool
}

// filtered is a Store with Bloom filters, which a read of all keys does not check.
type filtered interface {
	// CheckFilters returns store.ErrCorrupt if a filter is damaged. The store must be ReadOnly.
	CheckFilters(pause func() error) error
}

// StoreOptions say how a store is opened.
type StoreOptions struct {
	// ReadOnly opens a store that exists, and changes nothing in it.
	ReadOnly bool
	// CacheBytes is the size of its cache; 0 is the disk's default.
	CacheBytes int64
	// Log takes errors of its background work. nil: discarded.
	Log *slog.Logger
	// OnFatal is called, at most once, when the store has failed or is damaged. nil: panic.
	OnFatal func(error)
	// OnDamage, if set, gets damage that the store can go on with, instead of OnFatal.
	OnDamage func(error)
}
