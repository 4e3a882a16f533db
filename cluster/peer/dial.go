package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"
)

// This file is the dialing side of a Transport. The terms incarnation and roster are in peer.go.

// Hello is what a node says about itself when a peer asks.
type Hello struct {
	NodeID      string
	Incarnation []byte
	ClusterID   []byte // nil: it belongs to none
	Joining     bool   // it waits to be admitted
}

// dial connects to want, and waits to be accepted. If want refuses, the error is a *Refusal. An
// empty id or incarnation in want matches any.
//
// A node that does not answer at its address in the node table is also tried at its address
// in Config.Peers. All nodes may have moved at once, and then nobody could change the table.
// This is safe, because a node is known by its id, cluster and incarnation, and not by its
// address.
func (t *Transport) dial(ctx context.Context, why purpose, want node) (*conn, error) {
	listed := t.listedElsewhere(why, want)
	if listed == "" {
		return t.dialAt(ctx, why, want)
	}
	places := []string{want.Addr, listed}
	if first, _ := t.listedFirst.Load(want.ID); first == true {
		slices.Reverse(places)
	}
	failures := map[string]error{}
	for _, addr := range places {
		place := want
		place.Addr = addr
		c, err := t.dialAt(ctx, why, place)
		// The next dial begins with this address if it has worked, and otherwise with the other one: an
		// address that does not answer may use up the whole timeout.
		t.listedFirst.Store(want.ID, (addr == listed) == (err == nil))
		if err == nil {
			return c, nil
		}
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

// listedElsewhere returns the address of want in Config.Peers, if that differs from want.Addr, or
// "". For an admission it returns "": that must reach the node at its new address in the table.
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

// dialAt tries one address.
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
// removed. It fails if that has already happened.
func (t *Transport) track(c *conn, why purpose) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return errClosed
	}
	if m, _ := t.local.roster.node(c.peer.ID); m.Incarnation != c.peer.Incarnation && (why == forRaft || why == forCommands) {
		return fmt.Errorf("%s is not a node of this cluster any more", c.peer.ID)
	}
	t.conns[c] = struct{}{}
	return nil
}

// introduce says who dials, and waits to be accepted. For a hello or an admission the
// deadline stays set, because it covers the whole exchange.
func (t *Transport) introduce(ctx context.Context, c *conn, why purpose, want node) error {
	deadline, _ := ctx.Deadline()
	_ = c.SetDeadline(deadline)
	stopWatching := context.AfterFunc(ctx, c.interrupt)
	defer stopWatching()
	l := t.localState()
	p := preface{
		Purpose: why, ID: l.id, Incarnation: l.incarnation, Cluster: l.roster.Cluster, Index: l.roster.Index,
		WantID: want.ID, WantIncarnation: want.Incarnation,
	}
	if _, err := c.Write(p.append(nil)); err != nil {
		return fmt.Errorf("say who dials: %w", err)
	}
	a, err := readAnswer(c)
	if err != nil {
		return fmt.Errorf("wait to be accepted: %w", err)
	}
	if refused := a.refusal(); refused != nil {
		// A peer refuses a hello for these reasons only if its node table is at least
		// as new as this node's. So this node was removed.
		removed := refused.Code == CodeUnknownNode || refused.Code == CodeReplaced
		if removed && why == forHello && l.roster.formed() && a.Incarnation == want.Incarnation {
			t.cfg.OnRemoved(refused)
		}
		return refused
	}
	if want.ID != "" && a.ID != want.ID || want.Incarnation != (tag{}) && a.Incarnation != want.Incarnation {
		return fmt.Errorf("%s answers at %s, with another id or data directory than expected", a.ID, want.Addr)
	}
	if err := t.checkCertificate(c.Conn, a.ID); err != nil {
		return fmt.Errorf("the connection does not prove that it leads to %s: %w", a.ID, err)
	}
	if why == forRaft || why == forCommands {
		if !stopWatching() { // ctx has ended, and the deadline is in the past
			return ctx.Err()
		}
		_ = c.SetDeadline(time.Time{})
	}
	return nil
}

// refusal returns nil if a accepts.
func (a answer) refusal() *Refusal {
	if a.Code == accepted {
		return nil
	}
	return &Refusal{Code: a.Code, Reason: a.Reason, By: a.ID}
}

// logRefused logs err if m has refused this node. It logs nothing if m cannot be reached.
func (t *Transport) logRefused(m node, err error) {
	if r, ok := errors.AsType[*Refusal](err); ok {
		t.logLimited(r.Code.level(), fmt.Sprint("by ", m.ID, r.Code), "a peer refuses this node", "peer", m.ID, "address", m.Addr, "reason", r.Reason)
	}
}

// DialCommands connects to the node id, to send it commands.
func (t *Transport) DialCommands(ctx context.Context, id string) (net.Conn, error) {
	m, ok := t.localState().roster.node(id)
	if !ok {
		return nil, fmt.Errorf("dial %s for commands: it is not a node of this cluster", id)
	}
	c, err := t.dial(ctx, forCommands, m)
	if err != nil {
		t.logRefused(m, err)
		return nil, fmt.Errorf("dial %s for commands: %w", id, err)
	}
	return c, nil
}

// Hello asks the node at addr who it is.
func (t *Transport) Hello(ctx context.Context, addr string) (Hello, error) {
	h, err := t.askHello(ctx, node{Addr: addr})
	if err != nil {
		return Hello{}, fmt.Errorf("ask who is at %s: %w", addr, err)
	}
	return Hello{NodeID: h.NodeID, Incarnation: h.Incarnation.bytes(), ClusterID: h.Cluster.bytes(), Joining: h.Joining}, nil
}

func (t *Transport) askHello(ctx context.Context, want node) (hello, error) {
	c, err := t.dial(ctx, forHello, want)
	if err != nil {
		return hello{}, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, c.interrupt)()
	data, err := readMessage(c)
	if err != nil {
		return hello{}, err
	}
	return parseHello(data)
}

// describeSelf returns this node's answer to a hello. askerHasCluster says whether the asking node
// belongs to a cluster. A node that waits for Bootstrap calls itself Joining only to such a node,
// which may add it. A new node would refuse to form a cluster with one that is Joining.
func (t *Transport) describeSelf(askerHasCluster bool) hello {
	l := t.localState()
	h := hello{NodeID: l.id, Incarnation: l.incarnation, Joining: l.joining() || askerHasCluster && l.addable(), Seed: l.seed, roster: l.roster}
	if !l.roster.formed() {
		h.List = l.list
	}
	return h
}

// CheckPeers asks every other node whether it has stored the same cluster as this
// node. The error says which have not, or do not answer. If a peer answers that this node
// was removed, Config.OnRemoved is called.
func (t *Transport) CheckPeers(ctx context.Context) error {
	l := t.localState()
	if !l.roster.formed() {
		return errors.New("this node belongs to no cluster yet")
	}
	return errors.Join(t.askOthers(ctx, l)...)
}

// askOthers asks every other node of l's roster whether it has stored the same cluster. A nil
// error means yes.
func (t *Transport) askOthers(ctx context.Context, l local) []error {
	others := slices.DeleteFunc(slices.Clone(l.roster.Nodes), func(m node) bool { return m.ID == l.id })
	answers := make([]error, len(others))
	var asking sync.WaitGroup
	for i, m := range others {
		asking.Go(func() { answers[i] = t.checkFormed(ctx, m) })
	}
	asking.Wait()
	return answers
}

func (t *Transport) checkFormed(ctx context.Context, m node) error {
	h, err := t.askHello(ctx, m)
	if err != nil {
		t.logRefused(m, err)
		return fmt.Errorf("%s: %w", m.ID, err)
	}
	if cluster := t.localState().roster.Cluster; h.Cluster != cluster {
		return fmt.Errorf("%s: it has not stored cluster %s yet", m.ID, cluster)
	}
	return nil
}

// CheckPlace returns an error if this node's data directory is in the wrong place: at the
// addresses of most peers, nodes answer that they belong to another cluster. Waiting does not
// help then. It returns nil once a node of the same cluster answers, or when ctx ends.
func (t *Transport) CheckPlace(ctx context.Context) error {
	for {
		l := t.localState()
		if len(l.roster.Nodes) < 2 {
			return nil
		}
		answers := t.askOthers(ctx, l)
		if ctx.Err() != nil || slices.Contains(answers, nil) {
			return nil
		}
		if err := misplaced(l, answers); err != nil {
			return err
		}
		sleep(ctx, t.cfg.pause())
	}
}

// misplaced returns the error of CheckPlace, given the answers of the other nodes.
func misplaced(l local, answers []error) error {
	elsewhere, reason := 0, ""
	for _, err := range answers {
		if r, ok := errors.AsType[*Refusal](err); ok && r.Code == CodeOtherCluster {
			elsewhere, reason = elsewhere+1, r.Reason
		}
	}
	if 2*elsewhere <= len(l.roster.Nodes) {
		return nil
	}
	return fmt.Errorf("its data directory is of another cluster than most nodes at its peers' addresses (%s): name this node's directory in their cluster with --data-dir", reason)
}
