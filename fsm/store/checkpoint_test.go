//go:build !wasip1

package store

import (
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// sweptFS removes the directory of a checkpoint while that is being made.
type sweptFS struct{ vfs.FS }

func (fs sweptFS) Link(from, to string) error {
	if err := fs.RemoveAll(filepath.Dir(to)); err != nil {
		return err
	}
	return fs.FS.Link(from, to)
}

// A false alarm would have an operator replace a healthy node.
func TestARemovedCheckpointIsNoDamage(t *testing.T) {
	p := openPebble(t, t.TempDir(), PebbleOptions{FS: sweptFS{vfs.Default}})
	fill(t, p, "r1", "value")
	if err := p.Checkpoint(filepath.Join(t.TempDir(), "copy")); err == nil || IsDamage(err) {
		t.Errorf("error %v", err)
	}
}
