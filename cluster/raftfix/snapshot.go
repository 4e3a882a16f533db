package raftfix

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"
)

// snapshotSilence is how long a leader may send nothing in the middle of a snapshot. It lets a
// transfer survive a network outage of 6 s: Linux sends lost data again after 0.2, 0.6, 1.4, 3.0 and
// 6.2 s.
const snapshotSilence = 8 * time.Second

var errSilent = errors.New("the leader that sends the snapshot has fallen silent")

// install forwards a leader's snapshot to raft, if raft needs it. It waits for raft's response, because later
// messages are checked against the new state. It returns false if the filter (filter.go) must stop.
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
		feed(pipeWriter, rpc.Reader, snapshotSilence)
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

// feed copies a snapshot from a connection to a pipe. If nothing arrives for the time silence,
// the reader of the pipe gets an error. feed reads the connection to the end, even if nobody
// reads the pipe any more.
func feed(to *io.PipeWriter, from io.Reader, silence time.Duration) {
	silent := time.AfterFunc(silence, func() { to.CloseWithError(errSilent) })
	defer silent.Stop()
	for piece := make([]byte, 128<<10); ; {
		n, err := from.Read(piece)
		silent.Stop() // Write waits for raft, and that time is not the leader's silence
		_, _ = to.Write(piece[:n])
		if err != nil {
			to.CloseWithError(err)
			return
		}
		silent.Reset(silence)
	}
}
