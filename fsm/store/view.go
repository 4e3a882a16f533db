//go:build !wasip1

package store

import "github.com/cockroachdb/pebble/v2"

// view is a consistent view of the store. Unlike a pebble.Snapshot, it holds on to old files, and does not
// make compactions copy old values into new ones, where Purge would not find them.
type view struct{ base *pebble.Iterator }

// iterable is a view, or the store as it is now.
type iterable interface {
	NewIter(*pebble.IterOptions) (*pebble.Iterator, error)
}

func newView(db *pebble.DB) view {
	base, _ := db.NewIter(nil) // it fails only for an iterator over a batch
	return view{base}
}

func (v view) NewIter(o *pebble.IterOptions) (*pebble.Iterator, error) {
	return v.base.Clone(pebble.CloneOptions{IterOptions: o})
}

func (v view) Close() error { return v.base.Close() }
