package raftfix

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

func nothing() (index, term uint64) { return 0, 0 }

// hangingLog is a log whose disk hangs, or that has only part of itself on disk.
type hangingLog struct {
	stalled time.Duration
	durable uint64
	disk    chan struct{} // yields when it is all on disk
}

func (l hangingLog) Stalled() time.Duration             { return l.stalled }
func (l hangingLog) DurableCommit(commit uint64) uint64 { return min(commit, l.durable) }

func (hangingLog) GetLog(uint64, *raft.Log) error { return raft.ErrLogNotFound }

func (l hangingLog) WaitDurable(stop <-chan struct{}) {
	select {
	case <-l.disk:
	case <-stop:
	}
}

// fastPathCarrier notes whether it was given a handler for heartbeats.
type fastPathCarrier struct {
	Carrier
	handler func(raft.RPC)
}

func (c *fastPathCarrier) SetHeartbeatHandler(handler func(raft.RPC)) { c.handler = handler }

func TestTheHeartbeatFastPathIsOff(t *testing.T) {
	carrier := &fastPathCarrier{}
	var tr raft.Transport = &Transport{Carrier: carrier}
	tr.SetHeartbeatHandler(func(raft.RPC) {})
	if carrier.handler != nil {
		t.Error("the carrier got the handler, and would call it beside raft's main loop")
	}
	if _, ok := tr.(raft.WithPreVote); !ok {
		t.Error("the wrapper lost pre-vote")
	}
	if _, err := tr.AppendEntriesPipeline("", ""); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("pipelining is offered: %v", err)
	}
}

func TestALeaderWhoseLogWriteHangsFallsSilent(t *testing.T) {
	tr := Transport{node: Node{Candidate: fixed{unfit: true}}, filter: &filter{}}
	if err := tr.AppendEntries("", "", &raft.AppendEntriesRequest{}, nil); !errors.Is(err, errStalled) {
		t.Errorf("a heartbeat went out: %v", err)
	}
	if err := tr.RequestPreVote("", "", &raft.RequestPreVoteRequest{}, nil); !errors.Is(err, errHeldBack) {
		t.Errorf("it stands for election again: %v", err)
	}
}

// Otherwise they would apply an entry that the leader loses in a power cut.
func TestPeersAreToldOfNoCommitThatItsLeaderDoesNotHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, own := raft.NewInmemTransport("leader")
		_, peer := raft.NewInmemTransport("peer")
		own.Connect("peer", peer)
		tr := NewTransport(own, Node{Candidate: fixed{}, Log: hangingLog{durable: 6}, Terms: newTerms(notRunning), LastIncluded: nothing, Raft: notRunning})
		defer tr.Close()
		committed := make(chan uint64, 1)
		go func() {
			rpc := <-peer.Consumer()
			committed <- rpc.Command.(*raft.AppendEntriesRequest).LeaderCommitIndex
			rpc.Respond(&raft.AppendEntriesResponse{}, nil)
		}()
		if err := tr.AppendEntries("peer", "peer", &raft.AppendEntriesRequest{LeaderCommitIndex: 7}, &raft.AppendEntriesResponse{}); err != nil {
			t.Fatal(err)
		}
		if got := <-committed; got != 6 {
			t.Errorf("the peer got commit %d, and 6 entries are on disk", got)
		}
	})
}

// Raft's response would vouch for the whole log.
func TestNothingIsTakenInBeforeTheLogIsOnDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers, disk := make(chan raft.RPC), make(chan struct{})
		in := newFilter(peers, Node{Log: hangingLog{disk: disk}, Terms: newTerms(notRunning), LastIncluded: nothing})
		defer in.close()
		for i := range 2 { // the second is there when it closes
			peers <- raft.RPC{Command: &raft.AppendEntriesRequest{}}
			synctest.Wait()
			select {
			case <-in.passed:
				t.Error("a message reached raft")
			default:
			}
			if i == 0 {
				disk <- struct{}{}
				<-in.passed
			}
		}
	})
}

func TestAMessageIsNotLongerThanItMust(t *testing.T) {
	of := func(sizes ...int) (entries []*raft.Log) {
		for _, size := range sizes {
			entries = append(entries, &raft.Log{Data: make([]byte, size)})
		}
		return entries
	}
	for _, tt := range []struct {
		entries []*raft.Log
		want    int
	}{
		{nil, 0},
		{of(1, 2, 3), 3},
		{of(maxMessage/2, maxMessage/2, 1), 2},
		{of(2*maxMessage, 1), 1},
		{of(1, 2*maxMessage), 1},
	} {
		if got := len(fitting(tt.entries)); got != tt.want {
			t.Errorf("of %d entries %d are sent, want %d", len(tt.entries), got, tt.want)
		}
	}
}

// pipeLayer is one end of a single connection in memory.
type pipeLayer struct {
	net.Conn
	accepts chan net.Conn // closed with the layer
}

func (l pipeLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) { return l.Conn, nil }
func (l pipeLayer) Addr() net.Addr                                           { return l.LocalAddr() }

func (l pipeLayer) Accept() (net.Conn, error) {
	if c, open := <-l.accepts; open {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l pipeLayer) Close() error {
	close(l.accepts)
	return l.Conn.Close()
}

// slowConn is read at 2 Mbit/s.
type slowConn struct{ net.Conn }

func (c slowConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	time.Sleep(time.Duration(n) * time.Second / (256 << 10)) // in the time of the bubble
	return n, err
}

func TestALongEntryCrossesASlowNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		own := NetworkTransport(pipeLayer{near, make(chan net.Conn)}, hclog.NewNullLogger())
		defer own.Close()
		peerLayer := pipeLayer{slowConn{far}, make(chan net.Conn, 1)}
		peerLayer.accepts <- peerLayer.Conn
		peer := NetworkTransport(peerLayer, hclog.NewNullLogger())
		defer peer.Close()
		send := func(size int) error {
			req := &raft.AppendEntriesRequest{Entries: []*raft.Log{{Data: make([]byte, size)}}}
			return own.AppendEntries("peer", "peer", req, &raft.AppendEntriesResponse{})
		}
		go func() {
			rpc := <-peer.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{}, nil)
		}()
		if err := send(16 << 20); err != nil {
			t.Fatalf("an entry of 16 MiB: %v", err)
		}
		startedAt := time.Now()
		if err := send(1); err == nil || time.Since(startedAt) > responseTimeout+time.Second {
			t.Errorf("a peer that does not respond is given up after %v: %v", time.Since(startedAt), err)
		}
	})
}
