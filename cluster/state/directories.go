//go:build !wasip1

// The simulation (tools/chaos) is built for wasip1. It has no disk, and leaves this file out.

package state

import (
	"crypto/rand"
	"io"
	"os"
	"runtime"
	"time"

	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/durable"
)

// directories implements Disk with real files. Each store is a Pebble database in a directory.
type directories struct{ pebble store.PebbleOptions }

var _ filtered = (*store.Pebble)(nil)

// Files returns a Disk whose stores are Pebble databases with these settings.
func Files(o store.PebbleOptions) Disk { return directories{o} }

func defaultDisk() Disk { return directories{store.PebbleOptions{Pace: pace}} }

func (directories) MakeDir(path string) error { return durable.MakeDir(path) }

func (directories) Names(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, err
}

func (directories) Remove(path string) error { return os.RemoveAll(path) }

func (directories) ReadFile(path string) ([]byte, error) { return os.ReadFile(path) }

func (directories) WriteFile(path string, data []byte) error { return durable.WriteFile(path, data) }

func (d directories) Open(path string, o StoreOptions) (Store, error) {
	settings := d.pebble
	if o.CacheBytes > 0 {
		settings.CacheBytes = o.CacheBytes
	}
	settings.ReadOnly, settings.Log, settings.OnFatal, settings.OnDamage = o.ReadOnly, o.Log, o.OnFatal, o.OnDamage
	settings.Seed = func() (seed [16]byte) { // for the hash of keys, so that clients cannot make them collide
		_, _ = rand.Read(seed[:]) // it never fails
		return seed
	}
	p, err := store.OpenPebble(path, settings)
	if err != nil {
		return nil, err
	}
	return p, nil
}

func (directories) Pack(path string) (io.ReadCloser, int64, error) { return pack(path) }

func (directories) Unpack(r io.Reader, path string) error { return unpack(r, path) }

const (
	// paceBytes is how many bytes flushes may read and write in a second. Compactions are paced
	// separately, at the same rate. A processor could do several times that.
	paceBytes = 16 << 20
	// minPause is the shortest pause. Timers are not much finer.
	minPause = time.Millisecond
	// maxPause is the longest pause. Closing the store waits for the work, and so for a pause.
	maxPause = 50 * time.Millisecond
	// maxLag limits the burst without pauses after an idle time to 50 ms worth of work: 0.8 MiB.
	maxLag = 50 * time.Millisecond
)

// pace implements store.PebbleOptions.Pace. It slows the store's background work down to paceBytes a
// second. The store calls pause after each 32 KiB, which are allowed 2 ms: if they took 0.5 ms,
// pause sleeps for 1.5 ms. Otherwise a flush would take a processor for some tenths of a second, on
// all nodes at about the same time, and requests would wait for it.
func pace() (pause func(n int64)) {
	due := time.Now() // the earliest time at which the work so far may be done
	return func(n int64) {
		due = due.Add(time.Duration(n * int64(time.Second) / paceBytes))
		switch early := time.Until(due); {
		case early >= minPause:
			time.Sleep(min(early, maxPause))
		case early < -maxLag:
			due = time.Now().Add(-maxLag)
			fallthrough
		default:
			runtime.Gosched() // no pause is due, but let requests run
		}
	}
}
