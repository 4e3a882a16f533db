package logstore

import (
	"runtime"
	"testing"
	"weak"

	"github.com/hashicorp/raft"
)

func TestARecentEntryDoesNotKeepItsOutcomeInMemory(t *testing.T) {
	s, err := Open(t.TempDir(), Options{SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	future := &struct { // like raft's logFuture
		log     raft.Log
		outcome *[1 << 20]byte
	}{raft.Log{Index: 1, Term: 1, Data: []byte("create")}, new([1 << 20]byte)}
	outcome := weak.Make(future.outcome)
	if err := s.StoreLog(&future.log); err != nil {
		t.Fatal(err)
	}
	runtime.GC()
	if outcome.Value() != nil {
		t.Error("the log keeps the outcome alive")
	}
}

func TestTheNewestEntriesStayInMemory(t *testing.T) {
	disk := raft.NewInmemStore()
	s := memoryStore(t, disk, Options{})
	mebibyte, large := make([]byte, 1<<20), make([]byte, 60<<20)
	last := uint64(0)
	add := func(n int, data []byte) {
		for range n {
			last++
			check(t, s.StoreLog(&raft.Log{Index: last, Data: data}))
			check(t, disk.DeleteRange(last, last))
		}
	}
	want := func(n uint64) {
		t.Helper()
		for i := uint64(1); i <= last; i++ {
			var log raft.Log
			inMemory := s.read(i, &log) == nil
			if newest := i > last-n; inMemory != newest || inMemory && log.Index != i {
				t.Errorf("entry %d of %d is in memory: %v, want %v", i, last, inMemory, newest)
			}
		}
	}
	add(300, nil)
	want(128)
	add(100, mebibyte)
	want(32)
	add(1, large[:28<<20])
	want(5)
	add(1, large)
	want(1)
	add(10, mebibyte)
	want(10)
	check(t, s.DeleteRange(last, last))
	want(0)
}
