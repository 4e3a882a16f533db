//go:build !wasip1

package store

import (
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// heldLoading opens a store whose loading stops at its first key until goOn is called.
func heldLoading(t *testing.T, disk vfs.FS, hash func([]byte) uint64) (p *Pebble, goOn func()) {
	t.Helper()
	begun, wait := make(chan struct{}), make(chan struct{})
	var once sync.Once
	p = openPebble(t, "db", PebbleOptions{FS: disk, GenerationKeys: 2, Hash: func(key []byte) uint64 {
		once.Do(func() { close(begun) })
		<-wait
		return hash(key)
	}})
	<-begun
	return p, sync.OnceFunc(func() { close(wait) })
}

// stored returns a disk with a store that has these keys in several generations.
func stored(t *testing.T, hash func([]byte) uint64, pairs ...string) *vfs.MemFS {
	t.Helper()
	disk := vfs.NewMem()
	p, err := OpenPebble("db", PebbleOptions{FS: disk, GenerationKeys: 2, Hash: hash})
	check(t, err)
	for i := 0; i < len(pairs); i += 2 {
		fill(t, p, pairs[i], pairs[i+1])
	}
	check(t, errors.Join(p.Sync(), p.Close()))
	return disk
}

// Keys are read, deleted and written before any is in the index: once with one hash for all, and
// once with different hashes.
func TestNoKeyIsTakenForNewWhileTheStoreLoads(t *testing.T) {
	for name, hash := range map[string]func([]byte) uint64{
		"one hash": func([]byte) uint64 { return 1 }, "hashes": xxhash.Sum64,
	} {
		t.Run(name, func(t *testing.T) {
			disk := stored(t, hash, "r1", "a", "r2", "b", "r3", "c", "r4", "d", "r5", "e")
			p, goOn := heldLoading(t, disk, hash)
			defer goOn()
			var loads atomic.Bool
			loads.Store(true)
			var asking sync.WaitGroup
			while := func(do func()) {
				asking.Go(func() {
					do()
					if loads.Load() {
						t.Error("a read returned before the store had loaded")
					}
				})
			}
			while(func() { wantValue(t, p, "r1", []byte("a")) })
			while(func() { wantValue(t, p, "r6", nil) })
			while(func() { _ = scan(t, p, "r", "s") })
			while(func() {
				b := p.Batch()
				b.Delete([]byte("r2"))
				b.Set([]byte("r3"), []byte("new"))
				check(t, b.Commit())
			})
			while(func() { check(t, p.Checkpoint("copy")) })
			loads.Store(false)
			goOn()
			asking.Wait()
			want := map[string]string{"r1": "a", "r3": "new", "r4": "d", "r5": "e"}
			wantAll(t, p, want)
			for _, key := range []string{"r1", "r4", "r5"} {
				wantValue(t, p, key, []byte(want[key]))
			}
			wantValue(t, p, "r2", nil)
		})
	}
}

func TestWhatNeedsNoIndexDoesNotWaitForIt(t *testing.T) {
	disk := stored(t, xxhash.Sum64, "m", "meta", "r1", "a")
	p, goOn := heldLoading(t, disk, xxhash.Sum64)
	defer goOn()
	wantValue(t, p, "m", []byte("meta"))
	wantScan(t, p, "a", "n", "m=meta")
	check(t, p.Sync())
	select {
	case <-p.Loaded():
		t.Error("it has loaded")
	default:
	}
}

func TestAStoreThatCannotBeLoadedSaysSo(t *testing.T) {
	for says, key := range map[string]string{
		"another version": "rns\x00k",
		"it is too short": string([]byte{tableGeneration, 1}),
	} {
		disk := stored(t, nil, "r1", "a")
		db, err := pebble.Open("db", damaging(t, disk))
		check(t, err)
		check(t, errors.Join(db.Set([]byte(key), nil, pebble.NoSync), db.Flush(), db.Close()))
		told := make(chan error, 1)
		p, err := OpenPebble("db", PebbleOptions{FS: disk, OnFatal: func(err error) { told <- err }})
		check(t, err)
		if _, err := p.Get([]byte("r2")); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("who asks is told %v, want %q", err, says)
		}
		if err := <-told; !strings.Contains(err.Error(), says) {
			t.Errorf("it fails with %v, want %q", err, says)
		}
		check(t, p.Close())
	}
}

// damaging returns options with which a test can write to a store without its Pebble.
func damaging(t *testing.T, disk vfs.FS) *pebble.Options {
	return PebbleOptions{FS: disk}.pebble(&pebbleEvents{failed: make(chan struct{}), onFatal: func(err error) { t.Error(err) }})
}
