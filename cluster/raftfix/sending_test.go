package raftfix

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestASnapshotToALostHostIsGivenUp(t *testing.T) {
	for name, c := range map[string]struct {
		bytes      int           // that the peer reads, one in each pause
		pause      time.Duration // also before it responds
		heartbeats bool          // whether it responds to them meanwhile
		want       error
	}{
		"lost halfway":             {5, time.Minute, true, errSnapshotLost},
		"lost before its response": {0, time.Minute, true, errSnapshotLost},
		"it checks for long":       {0, 10 * time.Minute, false, nil},
		"it discards it in pieces": {5, snapshotSilence / 2, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, own := raft.NewInmemTransportWithTimeout("own", time.Hour)
				_, peer := raft.NewInmemTransport("peer")
				own.Connect("peer", peer)
				trans := NewTransport(own, Node{Candidate: fixed{}, Log: hangingLog{}, Raft: notRunning})
				defer trans.Close()
				sent := make(chan error, 1)
				var response raft.InstallSnapshotResponse
				go func() {
					sent <- trans.InstallSnapshot("peer", "peer", &raft.InstallSnapshotRequest{}, &response, strings.NewReader("state"))
				}()
				snapshot, peerErr := <-peer.Consumer(), make(chan error)
				go func() {
					var err error
					for i := 0; i < c.bytes && err == nil; i++ {
						time.Sleep(c.pause)
						_, err = io.ReadFull(snapshot.Reader, make([]byte, 1))
					}
					time.Sleep(c.pause)
					snapshot.Respond(&raft.InstallSnapshotResponse{Success: true}, nil)
					peerErr <- err
				}()
				startedAt := time.Now()
				for ; len(sent) == 0; time.Sleep(100 * time.Millisecond) {
					if c.heartbeats {
						go func() { rpc := <-peer.Consumer(); rpc.Respond(&raft.AppendEntriesResponse{}, nil) }()
						_ = trans.AppendEntries("peer", "peer", &raft.AppendEntriesRequest{}, &raft.AppendEntriesResponse{})
					}
				}
				err, took := <-sent, time.Since(startedAt)
				if !errors.Is(err, c.want) || err != nil && took > snapshotSilence+2*time.Second {
					t.Errorf("%v after %v, want %v", err, took, c.want)
				}
				if err := <-peerErr; c.bytes > 0 && !errors.Is(err, c.want) { // raft closes a snapshot that was given up
					t.Errorf("a later read of the snapshot: %v, want %v", err, c.want)
				}
				if response.Success != (c.want == nil) {
					t.Errorf("the response is %+v", response)
				}
			})
		})
	}
}
