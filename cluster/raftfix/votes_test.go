package raftfix

import (
	"net"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/election"
)

// tcpLayer is plain TCP under raft. Close hangs up, as the end of a process does.
type tcpLayer struct {
	net.Listener
	mu   sync.Mutex
	open []net.Conn
}

func listenTCP(t *testing.T, addr string) *tcpLayer {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	return &tcpLayer{Listener: l}
}

func (l *tcpLayer) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.mu.Lock()
		l.open = append(l.open, c)
		l.mu.Unlock()
	}
	return c, err
}

func (l *tcpLayer) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", string(addr), timeout)
}

func (l *tcpLayer) Close() error {
	err := l.Listener.Close()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.open {
		_ = c.Close()
	}
	return err
}

// voter starts a node that grants every vote. It responds once atOnce requests have come.
func voter(t *testing.T, addr string, atOnce int) (raft.ServerAddress, *raft.NetworkTransport) {
	t.Helper()
	v := NetworkTransport(listenTCP(t, addr), hclog.NewNullLogger())
	go func() {
		var waiting []raft.RPC
		for !v.IsShutdown() {
			select {
			case rpc := <-v.Consumer():
				waiting = append(waiting, rpc)
			case <-time.After(10 * time.Millisecond):
				continue
			}
			if len(waiting) < atOnce {
				continue
			}
			for _, rpc := range waiting {
				if _, pre := rpc.Command.(*raft.RequestPreVoteRequest); pre {
					rpc.Respond(&raft.RequestPreVoteResponse{Granted: true}, nil)
				} else {
					rpc.Respond(&raft.RequestVoteResponse{Granted: true}, nil)
				}
			}
			waiting = nil
		}
	}()
	return v.LocalAddr(), v
}

func TestAPeerThatWasRestartedIsAskedForItsVoteAtOnce(t *testing.T) {
	for name, ask := range map[string]func(tr *Transport, addr raft.ServerAddress) (bool, error){
		"pre-vote": func(tr *Transport, addr raft.ServerAddress) (bool, error) {
			var response raft.RequestPreVoteResponse
			err := tr.RequestPreVote("peer", addr, &raft.RequestPreVoteRequest{Term: 1}, &response)
			return response.Granted, err
		},
		"vote": func(tr *Transport, addr raft.ServerAddress) (bool, error) {
			var response raft.RequestVoteResponse
			err := tr.RequestVote("peer", addr, &raft.RequestVoteRequest{Term: 1}, &response)
			return response.Granted, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			addr, peer := voter(t, "127.0.0.1:0", maxPool)
			own := NewTransport(NetworkTransport(listenTCP(t, "127.0.0.1:0"), hclog.NewNullLogger()), Node{Candidate: fixed{}, Log: hangingLog{}, Raft: notRunning, Terms: newTerms(notRunning)})
			defer own.Close()
			var asking sync.WaitGroup
			for range maxPool { // each has a connection, which is kept then
				asking.Go(func() {
					if granted, err := ask(own, addr); !granted || err != nil {
						t.Errorf("%v %v", granted, err)
					}
				})
			}
			asking.Wait()
			_ = peer.Close()
			_, again := voter(t, string(addr), 1)
			defer again.Close()
			if granted, err := ask(own, addr); !granted || err != nil {
				t.Errorf("after its restart: granted %v, %v", granted, err)
			}
		})
	}
}

// fixed is a Candidate whose responses a test decides.
type fixed struct {
	unfit    bool
	heldBack func() bool // nil: never
}

func (f fixed) CanLead() bool                 { return !f.unfit }
func (f fixed) MayStand() bool                { return !f.unfit && (f.heldBack == nil || !f.heldBack()) }
func (fixed) MayGrant(election.Position) bool { return true }

func TestANodeThatLeavesTheElectionToAnotherGetsNoPreVote(t *testing.T) {
	addr, peer := voter(t, "127.0.0.1:0", 1)
	defer peer.Close()
	heldBack, calls := false, 0
	promises := func() bool { calls++; return heldBack && calls%2 == 0 } // while its request is under way
	own := NewTransport(NetworkTransport(listenTCP(t, "127.0.0.1:0"), hclog.NewNullLogger()),
		Node{Candidate: fixed{heldBack: promises}, Log: hangingLog{}, Raft: notRunning, Terms: newTerms(notRunning)})
	defer own.Close()
	for _, heldBack = range []bool{true, false} {
		var response raft.RequestPreVoteResponse
		if err := own.RequestPreVote("peer", addr, &raft.RequestPreVoteRequest{Term: 1}, &response); err != nil || response.Granted == heldBack {
			t.Errorf("held back: %v, granted: %v, %v", heldBack, response.Granted, err)
		}
	}
}
