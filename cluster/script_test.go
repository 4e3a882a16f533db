package cluster

import (
	"bufio"
	"context"
	"net"
	"testing"
	"time"

	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/cluster/state"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/frames"
)

// reply responds to one frame that a scripted leader gets. It returns false to hang up without a
// response.
type reply func(w *frames.Writer, id uint64) (responded bool)

func hangUp(*frames.Writer, uint64) bool { return false }

// scriptedLeader returns a node whose leader gives these replies, one for each frame. When the
// test is done with the node, sent returns the payloads that the leader got.
func scriptedLeader(t *testing.T, replies ...reply) (n *Node, sent func() [][]byte) {
	n = newNode(Config{NodeID: "self"}.withDefaults())
	n.state = new(state.State) // it has no store
	n.connectParts(unapplied{})
	n.raft.running.Store(true) // it belongs to a cluster
	n.committer.level.Store(fsm.FeatureLevel)
	n.raft.term = func() uint64 { return 7 }
	n.clock.SetAnnounced(time.Now().UnixMilli())
	dial, far := pipes()
	n.conns.Dial = dial
	n.raft.leader.set("leader")
	var payloads [][]byte
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for len(replies) > 0 {
			select {
			case conn := <-far:
				responded := followScript(t, conn, replies)
				payloads, replies = append(payloads, responded...), replies[len(responded):]
			case <-n.context.Done(): // it sent fewer frames than there are replies
				return
			}
		}
	}()
	return n, func() [][]byte {
		n.cancel()
		<-ended
		return payloads
	}
}

// followScript responds to the frames of one connection, until a reply or the other side hangs up.
// It returns their payloads.
func followScript(t *testing.T, conn net.Conn, replies []reply) (payloads [][]byte) {
	w := frames.NewWriter(conn)
	defer w.Stop()
	r := bufio.NewReader(conn)
	if _, err := rpc.ReadConnection(r); err != nil {
		t.Error(err)
	}
	for _, response := range replies {
		f, err := frames.Read(r, rpc.MaxFrame)
		if err != nil {
			t.Error(err)
			return payloads
		}
		payloads = append(payloads, f.Payload)
		if !response(w, f.ID) {
			return payloads
		}
	}
	_, _ = frames.Read(r, rpc.MaxFrame) // until the other side hangs up
	return payloads
}

// results returns replies that respond to commands with these results.
func results(all ...rpc.Result) (replies []reply) {
	for _, a := range all {
		replies = append(replies, func(w *frames.Writer, id uint64) bool {
			rpc.SendResult(w, id, a)
			return true
		})
	}
	return replies
}

// pipes returns a dial function. The channel yields the other end of each connection that it makes.
func pipes() (dial func(context.Context, string) (net.Conn, error), far <-chan net.Conn) {
	others := make(chan net.Conn, 8)
	return func(context.Context, string) (net.Conn, error) {
		near, other := net.Pipe()
		others <- other
		return near, nil
	}, others
}
