package peer

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// raftLayer connects raft with the other nodes. A node has one port for its peers, for raft and for
// commands. Transport checks who connects, and hands the connections for raft to this layer.
type raftLayer struct {
	t        *Transport
	accepted chan net.Conn   // unbuffered, from handOver to Accept
	ctx      context.Context // done once the layer or the transport is closed
	cancel   context.CancelFunc
}

// RaftLayer installs a new layer for raft's network transport. Before the first call, and
// after the layer is closed, peers' connections for raft are refused with CodeNotReady.
func (t *Transport) RaftLayer() raft.StreamLayer {
	r := &raftLayer{t: t, accepted: make(chan net.Conn)}
	r.ctx, r.cancel = context.WithCancel(t.ctx)
	t.raft.Store(r)
	return r
}

// isUp reports whether raft accepts connections. r may be nil.
func (r *raftLayer) isUp() bool { return r != nil && r.ctx.Err() == nil }

const handOverTimeout = 5 * time.Second

// handOver gives c to raft, and reports whether raft took it within handOverTimeout.
func (r *raftLayer) handOver(c net.Conn) bool {
	select {
	case r.accepted <- c:
		return true
	case <-r.ctx.Done():
	case <-time.After(handOverTimeout):
	}
	return false
}

// Accept returns the next connection that a peer made for raft.
func (r *raftLayer) Accept() (net.Conn, error) {
	select {
	case c := <-r.accepted:
		return c, nil
	case <-r.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close ends Accept. The listener and the connections belong to the transport, and stay open.
func (r *raftLayer) Close() error {
	r.cancel()
	return nil
}

// Addr returns the address by which peers know this node.
func (r *raftLayer) Addr() net.Addr { return advertised(r.t.cfg.Addr) }

// RaftTarget returns what raft dials to reach a server, such as n2@10.0.0.2:7001. An address alone
// would not do: it may be that of another node later (raftfix.WithIDs).
func RaftTarget(id raft.ServerID, addr raft.ServerAddress) raft.ServerAddress {
	return raft.ServerAddress(id) + "@" + addr
}

// target returns the node with the id and the address of a RaftTarget.
func (r roster) target(target string) (node, bool) {
	id, addr, _ := strings.Cut(target, "@") // an id has no @
	n, ok := r.node(id)
	return n, ok && n.Addr == addr
}

// Dial connects to a RaftTarget, if the node table has that node at that address.
func (r *raftLayer) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(r.t.ctx, timeout)
	defer cancel()
	peer, ok := r.t.localState().roster.target(string(target))
	if !ok {
		return nil, fmt.Errorf("dial %s for raft: no node of this cluster has that id and address", target)
	}
	return r.t.dialLogged(ctx, forRaft, peer)
}

// advertised is a net.Addr that is spelled as it was configured.
type advertised string

func (advertised) Network() string  { return "tcp" }
func (a advertised) String() string { return string(a) }
