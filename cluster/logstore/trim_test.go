package logstore

import (
	"testing"

	"github.com/hashicorp/raft"
)

// countedDeletions notes how many entries each write deletes.
type countedDeletions struct {
	Backend
	sizes []uint64
}

func (d *countedDeletions) DeleteRange(from, to uint64) error {
	d.sizes = append(d.sizes, to-from+1)
	return d.Backend.DeleteRange(from, to)
}

func TestOnlyALargeTrimOfBoltIsSplitIntoSteps(t *testing.T) {
	for kind, trimWrites := range map[string]int{"wal": 1, "bolt": 3} {
		t.Run(kind, func(t *testing.T) {
			s := mustOpen(t, t.TempDir(), kind, small(t))
			defer s.Close()
			var logs []*raft.Log
			for index := range uint64(1000) {
				logs = append(logs, entry(index+1))
			}
			logs[0].Data = make([]byte, boltStepBytes/5) // in the sample, it stands for ten entries
			check(t, s.StoreLogs(logs))
			disk := &countedDeletions{Backend: s.disk}
			s.disk = disk
			wantWrites := func(what string, want int, err error) {
				t.Helper()
				if check(t, err); len(disk.sizes) != want {
					t.Errorf("%s deletes %v entries, want %d writes", what, disk.sizes, want)
				}
				disk.sizes = nil
			}
			wantWrites("a large trim", trimWrites, s.DeleteRange(1, 320))
			wantEntries(t, s, 321, 1000)
			wantWrites("a small trim", 1, s.DeleteRange(321, 500))
			wantWrites("an installed snapshot", 1, s.Forget(600))
			wantWrites("cutting off the end", 1, s.DeleteRange(701, 1000))
			wantEntries(t, s, 601, 700)
		})
	}
}
