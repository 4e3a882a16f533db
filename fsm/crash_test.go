package fsm

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/onced/onced/fsm/store"
)

// A replica crashes again and again. It loses what was not written out, and gets the log from there
// on. Its outcomes must be those of the model, and its last state that of a replica in memory that
// never stopped.
func TestACrashedReplicaGoesOnFromItsLog(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		h := drawHistory(rt)
		disk, synced := vfs.NewCrashableMem(), uint64(0)
		last := h.entries[len(h.entries)-1].Index
		for lives := 1; ; lives++ {
			p, err := store.OpenPebble("db", store.PebbleOptions{
				FS: disk, CacheBytes: 1 << 20, MemTableBytes: 64 << 10, GenerationKeys: 5, SpareGenerations: 1,
			})
			if err != nil {
				rt.Fatal(err)
			}
			r := &rig{TB: t, store: p}
			r.reopen()
			if got := r.Meta().AppliedIndex; got < synced {
				rt.Fatalf("in life %d it goes on from entry %d, but %d was synced", lives, got, synced)
			}
			synced = h.live(rt, r, lives < 10)
			ended := r.Meta().AppliedIndex == last
			if ended {
				r.recount()
				if whole := h.replay(rt, t); r.hash() != whole.hash() {
					rt.Fatal("the state is another than in memory")
				}
			}
			disk = disk.CrashClone(vfs.CrashCloneCfg{
				UnsyncedDataPercent: rapid.SampledFrom([]int{0, 50}).Draw(rt, "kept"),
				RNG:                 rand.New(rand.NewPCG(uint64(lives), 0)),
			})
			if err := p.Close(); err != nil {
				rt.Fatal(err)
			}
			if ended {
				break
			}
		}
		if t.Failed() {
			rt.FailNow()
		}
	})
}

// live applies entries to r, from where it is. A mortal r may stop before the end. synced is the
// last entry that is on disk.
func (h *history) live(t *rapid.T, r *rig, mortal bool) (synced uint64) {
	synced = r.Meta().AppliedIndex
	next := 0
	for next < len(h.entries) && h.entries[next].Index <= synced {
		next++
	}
	for next < len(h.entries) && !(mortal && rapid.IntRange(0, 5).Draw(t, "crash") == 0) {
		from := next
		next = rapid.IntRange(next+1, len(h.entries)).Draw(t, "cut")
		applied, err := r.Apply(h.entries[from:next])
		if err != nil {
			t.Fatal(err)
		}
		for i, outcomes := range applied.Outcomes {
			if h.entries[from+i].Configuration == nil {
				h.compare(t, from+i, outcomes)
			}
		}
		r.checkStandalone()
		if rapid.IntRange(0, 3).Draw(t, "sync") == 0 {
			if err := r.store.Sync(); err != nil {
				t.Fatal(err)
			}
			synced = h.entries[next-1].Index
		}
	}
	return synced
}
