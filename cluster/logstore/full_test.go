package logstore

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
)

// fullDisk has no space for another file while full is set.
type fullDisk struct {
	types.VFS
	full atomic.Bool
}

func (d *fullDisk) Create(dir, name string, size uint64) (types.WritableFile, error) {
	if d.full.Load() {
		return nil, syscall.ENOSPC
	}
	return d.VFS.Create(dir, name, size)
}

func TestAFullDiskIsNamedWhereTheNextFileWouldBegin(t *testing.T) {
	disk := &fullDisk{VFS: fs.New()}
	fatal := make(chan error, 1)
	o := small(t)
	o.FS, o.OnFatal = disk, func(err error) { fatal <- err }
	s := mustOpen(t, t.TempDir(), "wal", o)
	disk.full.Store(true)
	var err error
	for index := uint64(1); err == nil && index < 1000; index++ {
		err = s.StoreLog(entry(index))
	}
	if !errors.Is(err, syscall.ENOSPC) || !errors.Is(<-fatal, syscall.ENOSPC) {
		t.Errorf("the log ended with %v, want the reason: %v", err, syscall.ENOSPC)
	}
	_ = s.Close()
}
