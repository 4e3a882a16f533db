package raftfix

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// installing sends a snapshot through a filter. It returns the filter, the message that raft gets,
// the end at which the leader writes, and the responses that the leader gets.
func installing(t *testing.T) (in *filter, toRaft raft.RPC, sends *io.PipeWriter, _ <-chan raft.RPCResponse) {
	disk := make(chan struct{})
	close(disk)
	peers := make(chan raft.RPC)
	in = newFilter(peers, Node{Log: hangingLog{disk: disk}, Terms: newTerms(notRunning), LastIncluded: nothing, Raft: notRunning})
	t.Cleanup(in.close)
	comes, sends := io.Pipe()
	responses := make(chan raft.RPCResponse, 1)
	peers <- raft.RPC{Command: &raft.InstallSnapshotRequest{LastLogIndex: 1}, Reader: comes, RespChan: responses}
	return in, <-in.passed, sends, responses
}

func TestASnapshotWhoseLeaderFallsSilentIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, toRaft, sends, responses := installing(t)
		go func() { _, _ = sends.Write([]byte("begun")) }()
		got, err := io.ReadAll(toRaft.Reader)
		if string(got) != "begun" || !errors.Is(err, errSilent) {
			t.Errorf("raft reads %q, %v", got, err)
		}
		toRaft.Respond(nil, err)
		synctest.Wait()
		if len(responses) > 0 {
			t.Error("it responds while the rest may come")
		}
		sends.Close()
		if response := <-responses; !errors.Is(response.Error, errSilent) {
			t.Errorf("its leader is told %v", response.Error)
		}
	})
}

func TestASnapshotThatComesSlowlyIsTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, toRaft, sends, responses := installing(t)
		tr := Transport{filter: in}
		go func() {
			for range 10 {
				time.Sleep(snapshotSilence * 3 / 4) // in the time of the bubble
				_, _ = sends.Write([]byte("x"))
				if !tr.Behind() {
					t.Error("the leader would count as lost, as its heartbeats wait for the snapshot")
				}
			}
			sends.Close()
		}()
		if got, err := io.ReadAll(toRaft.Reader); len(got) != 10 || err != nil {
			t.Errorf("raft reads %q, %v", got, err)
		}
		toRaft.Respond(nil, nil)
		<-responses
		synctest.Wait()
		if tr.Behind() {
			t.Error("silence would not count after the snapshot")
		}
	})
}
