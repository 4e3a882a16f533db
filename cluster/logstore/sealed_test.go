package logstore

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
)

func heapBytes() int64 {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// Each of the 8 segments gets one append of 512 KiB, for which its writer takes a buffer of 1 MiB.
func TestSealedSegmentsKeepNoWriteBuffers(t *testing.T) {
	for name, segmentBytes := range map[string]int{"full": 4096, "sealed by cutting off the end": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			s := mustOpen(t, t.TempDir(), "wal", Options{SegmentBytes: segmentBytes, HangLimit: time.Hour})
			defer s.Close()
			data := make([]byte, 512<<10)
			before := heapBytes()
			for index := uint64(1); index <= 8; index++ {
				check(t, s.StoreLogs([]*raft.Log{{Index: index, Data: data}, {Index: index + 1}}))
				check(t, s.DeleteRange(index+1, index+1))
			}
			check(t, s.Verify(1, nil))
			if grown := heapBytes() - before; grown > 4<<20 {
				t.Errorf("the heap has grown by %d KiB", grown>>10)
			}
		})
	}
}

func TestASegmentIsReadWhileItIsSealed(t *testing.T) {
	s := mustOpen(t, t.TempDir(), "wal", small(t))
	defer s.Close()
	fill(t, s, 1, 1)
	log := s.disk.(walLog).WAL // which neither has the newest entries in memory, nor repeats a failed read
	filled := make(chan struct{})
	var reader sync.WaitGroup
	defer reader.Wait()
	defer close(filled)
	reader.Go(func() {
		for {
			last, err := log.LastIndex()
			if err == nil {
				err = log.GetLog(last, new(raft.Log))
			}
			if err != nil {
				t.Errorf("entry %d: %v", last, err)
				return
			}
			select {
			case <-filled:
				return
			default:
				runtime.Gosched()
			}
		}
	})
	fill(t, s, 2, 100)
}

// heldReads is a disk on which the next read of a writable file first calls the function in before.
type heldReads struct {
	types.VFS
	types.WritableFile
	before *atomic.Pointer[func()]
}

func (d heldReads) OpenWriter(dir, name string) (_ types.WritableFile, err error) {
	d.WritableFile, err = d.VFS.OpenWriter(dir, name)
	return d, err
}

func (d heldReads) ReadAt(b []byte, at int64) (int, error) {
	if before := d.before.Swap(nil); before != nil {
		(*before)()
	}
	return d.WritableFile.ReadAt(b, at)
}

func TestASlowReadDoesNotHoldUpTheSeal(t *testing.T) {
	var before atomic.Pointer[func()]
	dir, o := t.TempDir(), small(t)
	o.FS = heldReads{VFS: fs.New(), before: &before}
	s := mustOpen(t, dir, "wal", o)
	fill(t, s, 1, 1)
	check(t, s.Close())
	s = mustOpen(t, dir, "wal", o) // which calls OpenWriter
	defer s.Close()
	before.Store(new(func() { fill(t, s, 2, 100) }))
	check(t, s.disk.(walLog).WAL.GetLog(1, new(raft.Log)))
	wantEntries(t, s, 1, 100)
}
