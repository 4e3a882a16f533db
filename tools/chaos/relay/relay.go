// Package relay partitions nodes on loopback, without root. Each node advertises the address of a
// relay, which passes its peers' connections on to its Raft port.
//
// Stopping n1's relay would cut only the connections that others dial to n1. So every relay reads who
// has dialed, and a partition of n1 stops each connection that has n1 at either end:
//
//	n2 ──► relay of n1 ──► n1    held
//	n1 ──► relay of n2 ──► n2    held
//	n3 ──► relay of n2 ──► n2    passes
//
// Bytes are held until the partition is healed, and never dropped: TCP would send them again, so no real
// network loses the middle of a stream. The nodes must not use TLS, which hides the dialer.
package relay

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"sync"
)

// Network is the state that all relays of a cluster share. Its zero value has no partition.
type Network struct {
	mu       sync.Mutex
	isolated string        // the id of the partitioned node
	healed   chan struct{} // nil without a partition
	held     int           // bytes that this partition has stopped
}

// Partition holds everything that a node sends to its peers or gets from them, until heal is called.
// heal returns how many bytes were waiting in the relays. There can be one partition at a time.
func (n *Network) Partition(id string) (heal func() (held int)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isolated, n.healed, n.held = id, make(chan struct{}), 0
	return func() int {
		n.mu.Lock()
		defer n.mu.Unlock()
		close(n.healed)
		n.healed = nil
		return n.held
	}
}

// hold waits until size bytes may pass between two nodes. It returns false if ctx has ended.
func (n *Network) hold(ctx context.Context, a, b string, size int) bool {
	n.mu.Lock()
	healed := n.healed
	stopped := healed != nil && (n.isolated == a || n.isolated == b)
	if stopped {
		n.held += size
	}
	n.mu.Unlock()
	if stopped {
		select {
		case <-healed:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// Relay stands in front of one node's Raft port.
type Relay struct {
	Network *Network
	Node    string                                  // its id
	Dial    func(context.Context) (net.Conn, error) // connects to its Raft port
}

// Serve relays the connections of l until l is closed. Then it closes them all, and returns.
func (r Relay) Serve(l net.Listener) {
	var connections sync.WaitGroup
	defer connections.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for {
		peer, err := l.Accept()
		if err != nil {
			return
		}
		connections.Go(func() { r.relay(ctx, peer) })
	}
}

// relay serves one connection, until either end closes it.
func (r Relay) relay(ctx context.Context, peer net.Conn) {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	context.AfterFunc(ctx, func() { _ = peer.Close() })
	fromPeer := bufio.NewReader(peer)
	dialer, err := peekDialer(fromPeer)
	if err != nil || !r.Network.hold(ctx, dialer, r.Node, fromPeer.Buffered()) {
		return
	}
	node, err := r.Dial(ctx)
	if err != nil {
		return
	}
	context.AfterFunc(ctx, func() { _ = node.Close() })

	pass := func(to net.Conn, read func([]byte) (int, error)) {
		defer hangUp()
		for buffer := make([]byte, 32<<10); ; {
			size, err := read(buffer)
			// The end of the stream is held too, since it would tell the other side something.
			if !r.Network.hold(ctx, dialer, r.Node, size) || err != nil {
				return
			}
			if _, err := to.Write(buffer[:size]); err != nil {
				return
			}
		}
	}
	var back sync.WaitGroup
	back.Go(func() { pass(peer, node.Read) })
	pass(node, fromPeer.Read)
	back.Wait()
}

// peekDialer returns the id in the preface of a connection (cluster/peer/wire.go), and consumes nothing.
func peekDialer(r *bufio.Reader) (string, error) {
	const idAt = len("onced") + 1 + 2 + 1 + 1 // version, length, purpose, and the length of the id
	preface, err := r.Peek(idAt)
	if err == nil {
		preface, err = r.Peek(idAt + int(preface[idAt-1]))
	}
	if err != nil {
		return "", fmt.Errorf("read preface: %w", err)
	}
	return string(preface[idAt:]), nil
}
