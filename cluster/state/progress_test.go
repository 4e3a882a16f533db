package state

import (
	"errors"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestTheLogIsKeptForASnapshotThatIsOnItsWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(State)
		want := func(index uint64) {
			t.Helper()
			if got, needed := s.NeededFrom(); got != index || needed != (index > 0) {
				t.Errorf("the log is needed from %d (%t), want %d", got, needed, index)
			}
		}
		want(0)
		slow, fast := s.sendings.begin(70), s.sendings.begin(50)
		time.Sleep(time.Minute)
		slow()
		fast()
		time.Sleep(2 * time.Minute)
		slow()
		want(50)
		time.Sleep(time.Minute)
		want(70)
		time.Sleep(8 * time.Minute)
		want(0)
		slow() // its receiver had hung
		want(70)
	})
}

func TestASnapshotShowsItsProgress(t *testing.T) {
	source, target := openState(t, filepath.Join(t.TempDir(), "source")), openState(t, filepath.Join(t.TempDir(), "target"))
	source.ApplyBatch(journal(t, 1, 400))
	var percents []int
	stop := errors.New("enough")
	_, err := source.Copy(func(percent int) error {
		if percents = append(percents, percent); percent > 50 {
			return stop
		}
		return nil
	})
	if !errors.Is(err, stop) || len(percents) < 2 || !slices.IsSorted(percents) {
		t.Errorf("the check reported %v, and ended with %v", percents, err)
	}

	meta, content, err := source.Open(currentID)
	check(t, err)
	defer content.Close()
	sink, err := target.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
	check(t, err)
	_, err = io.Copy(sink, content)
	check(t, err)
	if all := source.sendings.all; len(all) != 1 || all[0].index != meta.Index {
		t.Errorf("the log is not kept from entry %d", meta.Index)
	}
	if got := target.Receiving(); !strings.HasSuffix(got, "receives the keys of the leader: 0 MiB") {
		t.Errorf("while it receives, it says %q", got)
	}
	check(t, sink.Close())
	if got := target.Receiving(); got != "" {
		t.Errorf("afterwards it says %q", got)
	}
}
