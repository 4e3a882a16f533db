package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"
)

// This file is the dialing side of a Transport.

// dial connects to the node want, and waits to be accepted. If it refuses, the error is a *Refusal.
// An empty id or incarnation in want matches any.
//
// A node that does not respond at its address in the node table is also tried at its address
// in Config.Peers. All nodes may have moved at once, and then nobody could change the table.
// This is safe, because a node is known by its id, cluster and incarnation, and not by its
// address.
func (t *Transport) dial(ctx context.Context, why purpose, want node) (*conn, error) {
	listed := t.listedElsewhere(why, want)
	if listed == "" {
		return t.dialAt(ctx, why, want)
	}
	places := []string{want.Addr, listed}
	if listedFirst, _ := t.listedFirst.Load(want.ID); listedFirst == true {
		slices.Reverse(places)
	}
	failures := map[string]error{}
	for _, addr := range places {
		place := want
		place.Addr = addr
		c, err := t.dialAt(ctx, why, place)
		if err == nil {
			t.listedFirst.Store(want.ID, addr == listed) // the next dial begins with this address
			return c, nil
		}
		// A failing address may use up the whole timeout, so the next dial begins with the other one.
		t.listedFirst.Store(want.ID, addr != listed)
		if addr == listed {
			t.logRefused(place, err)
		}
		if ctx.Err() != nil {
			return nil, err
		}
		failures[addr] = err
	}
	return nil, fmt.Errorf("%w (and at %s, where the list of peers has it: %v)", failures[want.Addr], listed, failures[listed])
}

// listedElsewhere returns the address of want in Config.Peers, if that differs from want.Addr.
// Otherwise it returns "". It also returns "" if want has no incarnation by which to recognise the
// node, and for an admission (join.go), which must reach the node at its new address in the table.
func (t *Transport) listedElsewhere(why purpose, want node) string {
	if want.Incarnation == (tag{}) || why == forAdmit {
		return ""
	}
	for _, p := range t.cfg.Peers {
		if p.ID == want.ID && p.Addr != want.Addr {
			return p.Addr
		}
	}
	return ""
}

func (t *Transport) dialAt(ctx context.Context, why purpose, want node) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.prefaceTimeout)
	defer cancel()
	raw, err := t.connect(ctx, want.Addr)
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: raw, t: t, peer: want}
	if err := t.track(c, why); err != nil {
		_ = raw.Close()
		return nil, err
	}
	if err := t.introduce(ctx, c, why, want); err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

var errClosed = errors.New("the peer connections were closed")

// track makes the transport close c when it closes itself, or when the node at the other end is
// removed. It fails if the transport is closed, or if c is for raft or commands and that node is gone.
func (t *Transport) track(c *conn, why purpose) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return errClosed
	}
	if peer, _ := t.local.roster.node(c.peer.ID); peer.Incarnation != c.peer.Incarnation && why.longLived() {
		return fmt.Errorf("%s is not a node of this cluster any more", c.peer.ID)
	}
	t.conns[c] = struct{}{}
	return nil
}

// introduce sends the preface, and waits to be accepted. Only a long-lived connection then loses its deadline.
func (t *Transport) introduce(ctx context.Context, c *conn, why purpose, want node) error {
	deadline, _ := ctx.Deadline()
	_ = c.SetDeadline(deadline)
	stopWatching := context.AfterFunc(ctx, c.interrupt)
	defer stopWatching()
	self := t.localState()
	p := preface{
		Purpose: why, ID: self.id, Incarnation: self.incarnation, Cluster: self.roster.Cluster, Index: self.roster.Index,
		WantID: want.ID, WantIncarnation: want.Incarnation,
	}
	if _, err := c.Write(p.encode()); err != nil {
		return fmt.Errorf("say who dials: %w", err)
	}
	reply, err := readResponse(c)
	if err != nil {
		return fmt.Errorf("wait to be accepted: %w", err)
	}
	if reply.Code != accepted {
		// A peer refuses a hello for these reasons only if its roster is at least as new as this
		// node's. So this node was removed. The incarnation shows that the peer said so, and no stranger.
		removed := reply.Code == CodeUnknownNode || reply.Code == CodeReplaced
		if removed && why == forHello && self.roster.formed() && reply.Incarnation == want.Incarnation {
			t.cfg.OnRemoved(reply.refusal())
		}
		return reply.refusal()
	}
	otherID := want.ID != "" && reply.ID != want.ID
	otherDirectory := want.Incarnation != tag{} && reply.Incarnation != want.Incarnation
	if otherID || otherDirectory {
		return fmt.Errorf("%s responds at %s, with another id or data directory than expected", reply.ID, want.Addr)
	}
	if err := t.checkCertificate(c.Conn, reply.ID); err != nil {
		return fmt.Errorf("the connection does not prove that it leads to %s: %w", reply.ID, err)
	}
	if why.longLived() {
		if !stopWatching() { // ctx has ended, and the deadline is in the past
			return ctx.Err()
		}
		_ = c.SetDeadline(time.Time{})
	}
	return nil
}

func (res response) refusal() *Refusal {
	return &Refusal{Code: res.Code, Reason: res.Reason, By: res.ID}
}

// logRefused logs err if peer has refused this node. It logs nothing if peer cannot be reached.
func (t *Transport) logRefused(peer node, err error) {
	if r, ok := errors.AsType[*Refusal](err); ok {
		t.logLimited(r.Code.level(), fmt.Sprint("by ", peer.ID, r.Code), "a peer refuses this node", "peer", peer.ID, "address", peer.Addr, "reason", r.Reason)
	}
}

// DialCommands connects to the node id, to send it commands.
func (t *Transport) DialCommands(ctx context.Context, id string) (net.Conn, error) {
	peer, ok := t.localState().roster.node(id)
	if !ok {
		return nil, fmt.Errorf("dial %s for commands: it is not a node of this cluster", id)
	}
	return t.dialLogged(ctx, forCommands, peer)
}

// dialLogged is dial, and logs it if the peer refuses this node. An operator may have to act then, and
// raft's own errors only have the level INFO.
func (t *Transport) dialLogged(ctx context.Context, why purpose, peer node) (net.Conn, error) {
	c, err := t.dial(ctx, why, peer)
	if err != nil {
		t.logRefused(peer, err)
		return nil, fmt.Errorf("dial %s for %v: %w", peer.ID, why, err)
	}
	return c, nil
}

// Dead reports whether a node's process has ended. That is certain only if each of its
// addresses refuses connections: then the host is up, and nothing listens there.
//
// Everything else proves nothing. A timeout or "no route to host" may be the network's fault. An
// unknown name may be one that has just been deleted, or a name server that does not respond. A
// connection that is reset may come from a process that is just ending.
func (t *Transport) Dead(ctx context.Context, id string) bool {
	peer, ok := t.localState().roster.node(id)
	if !ok {
		return false
	}
	places := []string{peer.Addr}
	if listed := t.listedElsewhere(forCommands, peer); listed != "" { // its address in --peers: it may have moved there
		places = append(places, listed)
	}
	for _, place := range places {
		addrs, err := t.cfg.resolve(ctx, place)
		if err != nil || len(addrs) == 0 {
			return false
		}
		for _, addr := range addrs {
			c, err := t.cfg.Dial(ctx, addr)
			if err == nil {
				_ = c.Close()
			}
			if !errors.Is(err, syscall.ECONNREFUSED) {
				return false
			}
		}
	}
	return true
}
