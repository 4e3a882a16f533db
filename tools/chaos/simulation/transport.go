package simulation

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// hostOf returns the host of an address.
func hostOf(addr string) string {
	host, _, _ := strings.Cut(addr, ":")
	return host
}

// message is a raft message that has arrived.
type message struct {
	from, to string
	request  any
}

// raftTransport implements raft.Transport in the simulation. It hands raft's messages over one by
// one, as Go values, so that each can be delayed, lost, doubled, damaged or overtaken.
//
// It also opens a connection to each target through the product's package peer, but sends nothing
// over it. A message passes only if that connection can be made. So the product's own code still
// decides who may talk to whom.
type raftTransport struct {
	host  *host
	port  *port
	net   *network
	layer raft.StreamLayer // package peer's connections
	calls chan raft.RPC    // incoming messages, which raft takes from Consumer

	closed  chan struct{}
	once    sync.Once
	running sync.WaitGroup

	mu       sync.Mutex
	dialled  map[raft.ServerAddress]net.Conn // opened by this node
	accepted map[net.Conn]struct{}           // opened by peers
}

const (
	// responseTimeout is the timeout of raft's own transport.
	responseTimeout = 5 * time.Second
	// minLossDelay and maxLossDelay bound the time until the sender learns that a message
	// was lost.
	minLossDelay, maxLossDelay = 5 * time.Millisecond, 800 * time.Millisecond
)

var (
	errLost   = errors.New("message lost")
	errClosed = errors.New("transport closed")
)

func newRaftTransport(h *host, p *port, layer raft.StreamLayer) *raftTransport {
	t := &raftTransport{
		host: h, port: p, net: p.net, layer: layer, calls: make(chan raft.RPC),
		closed: make(chan struct{}), dialled: map[raft.ServerAddress]net.Conn{}, accepted: map[net.Conn]struct{}{},
	}
	t.running.Go(t.accept)
	p.mu.Lock()
	p.raft = t
	p.mu.Unlock()
	return t
}

// accept accepts the connections of peers, and holds each open until it breaks.
func (t *raftTransport) accept() {
	for {
		c, err := t.layer.Accept()
		if err != nil {
			return
		}
		t.mu.Lock()
		t.accepted[c] = struct{}{}
		t.mu.Unlock()
		t.running.Go(func() {
			_, _ = io.Copy(io.Discard, c)
			_ = c.Close()
			t.mu.Lock()
			delete(t.accepted, c)
			t.mu.Unlock()
		})
	}
}

// connect returns a connection to target. Like raft's own transport, it reuses one that is open.
func (t *raftTransport) connect(target raft.ServerAddress) (net.Conn, error) {
	t.mu.Lock()
	open, isOpen := t.dialled[target]
	t.mu.Unlock()
	if isOpen {
		return open, nil
	}
	c, err := t.layer.Dial(target, responseTimeout)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if isClosed(t.closed) {
		_ = c.Close()
		return nil, errClosed
	}
	if open, isOpen := t.dialled[target]; isOpen {
		_ = c.Close()
		return open, nil
	}
	t.dialled[target] = c
	t.running.Go(func() {
		_, _ = io.Copy(io.Discard, c)
		_ = c.Close()
		t.mu.Lock()
		delete(t.dialled, target)
		t.mu.Unlock()
	})
	return c, nil
}

// wait waits for d. It returns false if the transport closed first.
func (t *raftTransport) wait(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-t.closed:
		return false
	}
}

// call sends request and returns the response. snapshot is the data of an InstallSnapshot, or nil.
func (t *raftTransport) call(id raft.ServerID, addr raft.ServerAddress, request any, snapshot []byte) (any, error) {
	c, err := t.connect(addr)
	if err != nil {
		return nil, err
	}
	target := c.RemoteAddr().(remote).port // a node that has moved is not at addr
	if r, ok := request.(*raft.AppendEntriesRequest); ok {
		// Raft reuses the request after the call, when a second copy may still be on its
		// way.
		sent := *r
		request = &sent
	}
	to := target.host
	requestFate := t.net.fate(t.host.name, to)
	if !t.wait(requestFate.delay) {
		return nil, errClosed
	}
	if requestFate.lost || snapshot != nil && t.net.losesSnapshots(t.host.name, to) || isClosed(t.port.dead) {
		t.wait(t.net.dice.between(minLossDelay, maxLossDelay))
		return nil, errLost
	}
	if requestFate.doubled && snapshot == nil {
		late := t.net.dice.between(0, 500*time.Millisecond)
		t.net.running.Go(func() {
			time.Sleep(late)
			_, _ = t.deliver(id, target, request, nil, false)
		})
	}
	response, err := t.deliver(id, target, request, snapshot, requestFate.spoilt)
	if err != nil {
		return nil, err
	}
	responseFate := t.net.fate(to, t.host.name)
	if !t.wait(responseFate.delay) {
		return nil, errClosed
	}
	if responseFate.lost {
		t.wait(t.net.dice.between(minLossDelay, maxLossDelay))
		return nil, errLost
	}
	return response, nil
}

// deliver gives request to the node at target, and returns its response.
func (t *raftTransport) deliver(id raft.ServerID, target *port, request any, snapshot []byte, spoil bool) (any, error) {
	targetPort := t.net.port(target.addr) // the host may have restarted
	if targetPort == nil || targetPort.host != target.host || isClosed(t.port.dead) {
		return nil, errRefused
	}
	targetPort.mu.Lock()
	receiver := targetPort.raft
	targetPort.mu.Unlock()
	if receiver == nil {
		return nil, errRefused
	}
	if receiver.host.id != string(id) {
		t.host.world.violate("%s gets a message of %s for %s", receiver.host.id, t.host.id, id)
	}
	responses := make(chan raft.RPCResponse, 1)
	rpc := raft.RPC{Command: t.copyRequest(request, targetPort.host, spoil), RespChan: responses}
	if snapshot != nil {
		rpc.Reader = bytes.NewReader(snapshot)
	}
	timeout := time.NewTimer(responseTimeout)
	defer timeout.Stop()
	select {
	case receiver.calls <- rpc:
		m := message{t.host.name, targetPort.host, request}
		if t.net.watch != nil {
			t.net.watch(m)
		}
		receiver.host.noteCatchUp(m)
		t.host.world.noteMessage(m)
	case <-receiver.closed:
		return nil, errRefused
	case <-t.closed:
		return nil, errClosed
	case <-timeout.C:
		return nil, errLost
	}
	select {
	case a := <-responses:
		if isClosed(targetPort.dead) {
			return nil, errReset // the decisions of a dead process do not leave it
		}
		return a.Response, a.Error
	case <-targetPort.dead:
		return nil, errReset
	case <-receiver.closed:
		return nil, errReset
	case <-t.closed:
		return nil, errClosed
	case <-timeout.C:
		return nil, errLost
	}
}

// copyRequest returns a copy of the request for the receiver, as if it had been sent over a network. If
// spoil is set, a bit of an entry is flipped.
func (t *raftTransport) copyRequest(request any, to string, spoil bool) any {
	r, ok := request.(*raft.AppendEntriesRequest)
	if !ok {
		return request
	}
	c := *r
	c.Entries = make([]*raft.Log, len(r.Entries))
	for i, e := range r.Entries {
		log := *e
		log.Data, log.Extensions = slices.Clone(e.Data), slices.Clone(e.Extensions)
		c.Entries[i] = &log
	}
	if n := len(c.Entries); spoil && n > 0 {
		if data := c.Entries[t.net.dice.below(n)].Data; len(data) > 0 {
			data[t.net.dice.below(len(data))] ^= 1 << t.net.dice.below(8)
			t.net.spoiler(t.host.name, to).noteEffect()
		}
	}
	return &c
}

// copyResponse copies the response of a call to into.
func copyResponse[T any](into *T, response any, err error) error {
	if err != nil {
		return err
	}
	a, ok := response.(*T)
	if !ok || a == nil {
		return fmt.Errorf("response is %T", response)
	}
	*into = *a
	return nil
}

// AppendEntries implements raft.Transport.
func (t *raftTransport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	response, err := t.call(id, target, args, nil)
	return copyResponse(resp, response, err)
}

// RequestVote implements raft.Transport.
func (t *raftTransport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	response, err := t.call(id, target, args, nil)
	return copyResponse(resp, response, err)
}

// RequestPreVote implements raft.WithPreVote.
func (t *raftTransport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	response, err := t.call(id, target, args, nil)
	return copyResponse(resp, response, err)
}

// TimeoutNow implements raft.Transport.
func (t *raftTransport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	response, err := t.call(id, target, args, nil)
	return copyResponse(resp, response, err)
}

// InstallSnapshot implements raft.Transport.
func (t *raftTransport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	snapshot, err := io.ReadAll(data)
	if err != nil {
		return err
	}
	response, err := t.call(id, target, args, snapshot)
	return copyResponse(resp, response, err)
}

// Consumer implements raft.Transport.
func (t *raftTransport) Consumer() <-chan raft.RPC { return t.calls }

// LocalAddr implements raft.Transport. All nodes have the same one, as if they listened on all
// interfaces, because nothing may tell nodes apart by it (raftfix.WithIDs).
func (t *raftTransport) LocalAddr() raft.ServerAddress { return "0.0.0.0:7000" }

// EncodePeer implements raft.Transport.
func (t *raftTransport) EncodePeer(_ raft.ServerID, addr raft.ServerAddress) []byte {
	return []byte(addr)
}

// DecodePeer implements raft.Transport.
func (t *raftTransport) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

// SetHeartbeatHandler implements raft.Transport: there is no fast path.
func (t *raftTransport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline implements raft.Transport.
func (t *raftTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// Close breaks all connections and waits for their goroutines.
func (t *raftTransport) Close() error {
	t.once.Do(func() { close(t.closed) })
	_ = t.layer.Close()
	t.mu.Lock()
	all := slices.Collect(maps.Values(t.dialled))
	all = slices.AppendSeq(all, maps.Keys(t.accepted))
	t.mu.Unlock()
	for _, c := range all {
		_ = c.Close()
	}
	t.running.Wait()
	return nil
}
