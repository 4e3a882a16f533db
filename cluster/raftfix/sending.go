package raftfix

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

var errSnapshotLost = errors.New("the peer responds to heartbeats, but not to the snapshot: it has restarted or moved")

// sendSnapshot sends a snapshot, and gives up if its connection is dead. Raft allows 5 s for each
// 256 KiB, which is 14 minutes for 42 MB, and sends the peer no entries meanwhile. So a peer whose host
// was lost, and that is back at another address, would wait that long.
//
// Silence alone does not show a dead connection: the peer may take minutes to check what it has
// received. But it responds to no heartbeats meanwhile (filter.install). So the connection is dead if the
// peer responds to heartbeats for snapshotSilence, and reads nothing of the snapshot.
//
// The Carrier's call cannot be interrupted. It ends when TCP gives up, and reads no more of data.
func (t *Transport) sendSnapshot(id raft.ServerID, addr raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	s := &sending{data: data}
	t.sendings.Store(id, s)
	defer t.sendings.CompareAndDelete(id, s)
	var response raft.InstallSnapshotResponse
	done := make(chan error, 1)
	go func() { done <- t.Carrier.InstallSnapshot(id, addr, req, &response, s) }()
	for ticks := time.Tick(time.Second); ; {
		select {
		case err := <-done:
			*resp = response
			return err
		case <-ticks:
			if s.giveUp(time.Second) {
				return errSnapshotLost
			}
		}
	}
}

// noteHeartbeat notes that a peer has responded to a heartbeat.
func (t *Transport) noteHeartbeat(id raft.ServerID) {
	if s, ok := t.sendings.Load(id); ok {
		s.(*sending).heard.Store(true)
	}
}

// sending is a snapshot on its way to a peer.
type sending struct {
	heard atomic.Bool // the peer has responded to a heartbeat since the last call of giveUp

	mu      sync.Mutex
	data    io.Reader     // nil once the snapshot is given up
	ignored time.Duration // for how long the peer has responded to heartbeats since the last Read
}

func (s *sending) Read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.data == nil {
		return 0, errSnapshotLost
	}
	s.ignored = 0
	return s.data.Read(b)
}

// giveUp reports whether the connection is dead. Call it once in each interval.
func (s *sending) giveUp(interval time.Duration) bool {
	if !s.mu.TryLock() { // a Read is in progress. It may sleep, and virtual time stops while a goroutine waits for a lock
		return false
	}
	defer s.mu.Unlock()
	if s.heard.Swap(false) {
		s.ignored += interval
	}
	if s.ignored >= snapshotSilence {
		s.data = nil
	}
	return s.data == nil
}
