package state

import (
	"errors"
	"syscall"
)

// fullDisk notes a snapshot that did not fit on this node's disk, so that Receiving can name the cause.
//
// Suppose the disk is full after 300 MiB. The node removes those, and the leader tries again, so the disk has free
// space most of the time. The note therefore counts until an attempt gets beyond 300 MiB or ends in another way,
// or until an entry is applied: another leader may send its log instead.
type fullDisk struct {
	written int64  // the bytes of the snapshot that had arrived
	applied uint64 // State.Applied at that time
}

// noteUnpacked takes the result of unpacking a snapshot.
func (k *sink) noteUnpacked(err error) {
	var full *fullDisk
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		full = &fullDisk{k.written, k.state.Applied()}
	}
	k.state.fullDisk.Store(full)
}

// noteWritten forgets a full disk once this snapshot has got further than the one that did not fit.
func (k *sink) noteWritten() {
	if full := k.state.fullDisk.Load(); full != nil && k.written > full.written {
		k.state.fullDisk.Store(nil)
	}
}
