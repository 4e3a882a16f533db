package simulation

import (
	"testing"
	"testing/synctest"

	"github.com/onced/onced/cluster/state"
)

// A slow sync does not keep what was committed after it began, and does not undo a newer sync.
func TestWhatIsCommittedDuringALongSyncNeedsAnother(t *testing.T) {
	for another, want := range map[bool]struct {
		value string
		lost  int
	}{false: {"", 1}, true: {"v", 0}} {
		synctest.Test(t, func(t *testing.T) {
			d := newDisk(newDice(1, 2))
			s, err := stores{d, t.Errorf}.Open("s", state.StoreOptions{})
			if err != nil {
				t.Fatal(err)
			}
			set := func(key string) {
				b := s.Batch()
				b.Set([]byte(key), []byte("v"))
				if err := b.Commit(); err != nil {
					t.Fatal(err)
				}
			}
			over := make(chan struct{})
			d.setTrouble(func(t *trouble) { t.stall, t.stallEnded = &Fault{}, over })
			set("before")
			long := make(chan error, 1)
			go func() { long <- s.Sync() }()
			synctest.Wait()
			d.setTrouble(func(t *trouble) { t.stall = nil })
			set("k")
			if another {
				if err := s.Sync(); err != nil {
					t.Fatal(err)
				}
			}
			close(over)
			if err := <-long; err != nil {
				t.Fatal(err)
			}
			left, lost := d.afterCrash(true)
			value, err := left.stores["s"].live.Get([]byte("k"))
			if err != nil || string(value) != want.value || lost != want.lost {
				t.Errorf("synced again: %v. There is %q, %v, with %d writes lost; want %q and %d", another, value, err, lost, want.value, want.lost)
			}
		})
	}
}
