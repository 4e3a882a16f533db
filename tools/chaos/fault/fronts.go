package fault

import (
	"context"
	"fmt"
	"net"
	"sync"
)

// front is a server of this process that stands in front of one of a node's ports: a relay for its
// peers, or a proxy for its clients. It listens only while the node is up. A front that accepted
// connections for a killed leader would hide the crash, and the failover would wait for the election
// timeout: 400 ms instead of 40.
type front struct {
	addr  string
	serve func(net.Listener)

	mu       sync.Mutex
	listener net.Listener // nil while it is closed
	serving  sync.WaitGroup
}

// AddFront serves addr from now on, except while the node is killed or stopped. serve must close its
// connections and return when its listener is closed. Call AddFront before the node's first start.
func (n *Node) AddFront(addr string, serve func(net.Listener)) error {
	f := &front{addr: addr, serve: serve}
	n.fronts = append(n.fronts, f)
	return f.open()
}

func (f *front) open() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.listener != nil {
		return nil
	}
	l, err := net.Listen("tcp", f.addr)
	if err != nil {
		return err
	}
	f.listener = l
	f.serving.Go(func() { f.serve(l) })
	return nil
}

func (f *front) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.listener != nil {
		_ = f.listener.Close() // serve may have closed it
		f.listener = nil
		f.serving.Wait()
	}
}

// Start starts the node and its fronts.
func (n *Node) Start() error {
	for _, f := range n.fronts {
		if err := f.open(); err != nil {
			return fmt.Errorf("start %s: %w", n.Name(), err)
		}
	}
	return n.Node.Start()
}

// Kill kills the node. Its fronts close first, since a peer dials again as soon as its connection breaks.
func (n *Node) Kill(ctx context.Context) error {
	n.closeFronts()
	return n.Node.Kill(ctx)
}

// Terminate stops the node with SIGTERM, closes its fronts, and returns its exit status.
func (n *Node) Terminate(ctx context.Context) (status int, err error) {
	defer n.closeFronts()
	return n.Node.Terminate(ctx)
}

func (n *Node) closeFronts() {
	for _, f := range n.fronts {
		f.close()
	}
}
