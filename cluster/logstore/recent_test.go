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
