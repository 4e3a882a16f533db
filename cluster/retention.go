package cluster

import (
	"log/slog"
	"sync/atomic"
)

// retention decides whether the log may grow beyond its usual size, for a follower that is receiving a snapshot.
// Without the entries after that snapshot, the follower needs another one, and may never catch up. But a full
// disk would stop this node. So the more the log has grown, the more disk must still be free:
//
//	the log has grown by   free disk that is needed to keep it
//	10 MiB                 296 MiB
//	1 GiB                  4.25 GiB
//	50 GiB                 5 GiB
type retention struct {
	neededFrom func() (index uint64, needed bool) // the first entry that a follower will need
	log        *slog.Logger
	trimmedAt  atomic.Int64 // the bytes that had been appended at the last trim while no follower needed any
}

const minFreeForLog, maxFreeForLog = 256 << 20, 5 << 30

// keepFrom is called whenever raft trims the log, and returns the first entry to keep for a follower. appended
// counts the bytes of all entries so far. free is nil if the free disk space is unknown.
func (r *retention) keepFrom(appended int64, free *int64) (index uint64, needed bool) {
	if index, needed = r.neededFrom(); !needed {
		r.trimmedAt.Store(appended)
		return 0, false
	}
	if wanted := min(minFreeForLog+4*(appended-r.trimmedAt.Load()), maxFreeForLog); free != nil && *free < wanted {
		r.log.Warn("too little disk is free to retain Raft log entries for the follower that is receiving a snapshot: if that follower does not catch up, give this node more disk space",
			"free_bytes", *free, "wanted_bytes", wanted)
		return 0, false
	}
	return index, true
}
