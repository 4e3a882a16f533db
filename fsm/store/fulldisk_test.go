//go:build !wasip1

package store

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

func TestFullGenerationsAreNotMoved(t *testing.T) {
	p := openPebble(t, "db", PebbleOptions{GenerationKeys: 100, GenerationBytes: 1000, FS: vfs.NewMem()})
	for i := range 4 * spareGenerations {
		fill(t, p, fmt.Sprintf("r%d", i), strings.Repeat("v", 1000))
	}
	if g := p.generations.victim(); g != nil {
		t.Errorf("of %d full generations, number %d is to be written again", len(p.generations.all), g.number)
	}
}

func TestAStoreThatCannotBeWrittenOutCanBeClosed(t *testing.T) {
	told := make(chan error, 1)
	p, err := OpenPebble("db", PebbleOptions{FS: full(".sst", new(atomic.Bool)), OnFatal: func(err error) { told <- err }})
	check(t, err)
	fill(t, p, "a", "v")
	if err := p.Sync(); err == nil {
		t.Error("what cannot be written counts as synced")
	}
	<-told
	_ = p.Close() // it returns
}

// full is a disk without space for files whose names end with suffix, until hasSpace is true.
func full(suffix string, hasSpace *atomic.Bool) vfs.FS {
	return errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if !hasSpace.Load() && op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, suffix) {
			return syscall.ENOSPC
		}
		return nil
	}))
}
