package raftfix

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// snapshotSilence is how long a leader may send nothing in the middle of a snapshot. It lets a
// transfer survive a network outage of 6 s: Linux sends lost data again after 0.2, 0.6, 1.4, 3.0 and
// 6.2 s.
const snapshotSilence = 8 * time.Second

var errSilent = errors.New("the leader that sends the snapshot has fallen silent")

// install forwards a leader's snapshot to raft, if raft needs it. It waits for raft's response, because later
// messages are checked against the new state.
//
// Raft's installSnapshot reads the snapshot on its main loop. If the leader has lost its power or
// its network, raft would wait there for minutes, and this node would neither vote nor stand for
// election. So raft reads from a pipe, which fails after snapshotSilence without data.
func (f *filter) install(rpc raft.RPC, sent *raft.InstallSnapshotRequest) bool {
	if r := f.node.Raft(); r != nil && sent.Term < r.CurrentTerm() {
		// The sender is deposed. Raft would refuse it too, but first read all of it on its main loop.
		go decline(rpc, &raft.InstallSnapshotResponse{Term: r.CurrentTerm()}, nil)
		return true
	}
	if included, _ := f.node.LastIncluded(); sent.LastLogIndex <= included {
		// The state includes this snapshot already. Raft would install it, and go back in time.
		err := f.checkDiverged(sent.Term, sent.LastLogIndex, sent.LastLogTerm, nil) // an error if they conflict
		go decline(rpc, &raft.InstallSnapshotResponse{Term: sent.Term, Success: true}, err)
		return true
	}
	raftReads, pipeWriter := io.Pipe()
	drained := make(chan struct{})
	go func() { // ends with the connection at the latest
		defer close(drained)
		feed(pipeWriter, rpc.Reader)
	}()
	f.installing.Store(true)
	response, open := f.ask(raft.RPC{Command: rpc.Command, Reader: raftReads})
	f.installing.Store(false)
	raftReads.Close() // raft may not have read to the end
	if open {
		go func() {
			<-drained // otherwise the unread rest would be taken for the next message
			rpc.RespChan <- response
		}()
	}
	return open
}

// decline responds to a snapshot that raft does not get. It first reads the snapshot to the end.
// Otherwise the rest would be taken for the next message (hashicorp/raft#212).
func decline(rpc raft.RPC, response *raft.InstallSnapshotResponse, err error) {
	_, readErr := io.Copy(io.Discard, rpc.Reader)
	err = errors.Join(err, readErr)
	response.Success = response.Success && err == nil
	rpc.Respond(response, err)
}

// feed copies a snapshot from a connection to a pipe. If nothing arrives for snapshotSilence,
// the reader of the pipe gets an error. feed reads the connection to the end, even if nobody
// reads the pipe any more.
func feed(to *io.PipeWriter, from io.Reader) {
	silent := time.AfterFunc(snapshotSilence, func() { to.CloseWithError(errSilent) })
	defer silent.Stop()
	for piece := make([]byte, 128<<10); ; {
		n, err := from.Read(piece)
		silent.Stop() // Write waits for raft, and that time is not the leader's silence
		_, _ = to.Write(piece[:n])
		if err != nil {
			to.CloseWithError(err)
			return
		}
		silent.Reset(snapshotSilence)
	}
}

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
			if s.giveUp() {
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

// giveUp reports whether the connection is dead. Call it once a second.
func (s *sending) giveUp() bool {
	if !s.mu.TryLock() { // a Read is in progress. It may sleep, and virtual time stops while a goroutine waits for a lock
		return false
	}
	defer s.mu.Unlock()
	if s.heard.Swap(false) {
		s.ignored += time.Second
	}
	if s.ignored >= snapshotSilence {
		s.data = nil
	}
	return s.data == nil
}
