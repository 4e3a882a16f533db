package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// A hello is a short connection on which one node asks another who it is, and to which cluster it
// belongs. Nodes use it to form a cluster (form.go), to add a node (join.go), and to check that they
// still belong to theirs (CheckPeers).

// Hello is what a node says about itself when a peer asks: the exported part of the message hello.
type Hello struct {
	NodeID      string
	Incarnation []byte // a random number that identifies its data directory
	ClusterID   []byte // nil: it belongs to none
	Joining     bool   // it waits to be admitted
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

// describeSelf returns this node's response to a hello.
//
// A node that was started with --join is Joining until it is admitted. A node that waits for
// `onced node bootstrap` can either be added to a cluster or form one. It says Joining to an asker with a
// cluster, which may add it. It does not say so to other askers: they would refuse to form one with it.
func (t *Transport) describeSelf(askerHasCluster bool) hello {
	self := t.localState()
	h := hello{NodeID: self.id, Incarnation: self.incarnation, Joining: self.joining() || askerHasCluster && self.addable(), Seed: self.seed, roster: self.roster}
	if !self.roster.formed() {
		h.List = self.list // its --peers: nodes form a cluster only if their lists agree
	}
	return h
}

// CheckPeers asks every other node whether it has stored the same cluster as this
// node. The error says which have not, or do not respond. If a peer reports that this node
// was removed, Config.OnRemoved is called.
func (t *Transport) CheckPeers(ctx context.Context) error {
	self := t.localState()
	if !self.roster.formed() {
		return errors.New("this node belongs to no cluster yet")
	}
	return errors.Join(t.askOthers(ctx, self)...)
}

// askOthers asks every other node of the roster whether it has stored the same cluster. A nil
// error means yes.
func (t *Transport) askOthers(ctx context.Context, self local) []error {
	others := slices.DeleteFunc(slices.Clone(self.roster.Nodes), func(peer node) bool { return peer.ID == self.id })
	responses := make([]error, len(others))
	var asking sync.WaitGroup
	for i, peer := range others {
		asking.Go(func() { responses[i] = t.checkFormed(ctx, peer) })
	}
	asking.Wait()
	return responses
}

// checkFormed returns nil if peer reports that it has stored the same cluster as this node.
func (t *Transport) checkFormed(ctx context.Context, peer node) error {
	h, err := t.askHello(ctx, peer)
	if err != nil {
		t.logRefused(peer, err)
		return fmt.Errorf("%s: %w", peer.ID, err)
	}
	if cluster := t.localState().roster.Cluster; h.Cluster != cluster {
		return fmt.Errorf("%s: it has not stored cluster %s yet", peer.ID, cluster)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if h.Index > t.heard.Index {
		t.heard = h.roster
	}
	return nil
}

// RegisteredAddr returns this node's address in the newest roster that it has, or has seen in a peer's hello. A node
// that has moved from A to B, has got no entries there, and is back at A, still has A in its own.
//
// A peer's roster is never used for connections. It may have a new node under an id that still votes in this node's
// outdated configuration, and that empty node would vote for any log.
func (t *Transport) RegisteredAddr() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	newest := t.local.roster
	if t.heard.Index > newest.Index {
		newest = t.heard
	}
	self, _ := newest.node(t.local.id)
	return self.Addr
}

// CheckPlace returns an error if this node's data directory is in the wrong place: at the
// addresses of most peers, nodes report that they belong to another cluster. Waiting does not
// help then. It returns nil once a node of the same cluster responds, or when ctx ends.
func (t *Transport) CheckPlace(ctx context.Context) error {
	for {
		self := t.localState()
		if len(self.roster.Nodes) < 2 {
			return nil
		}
		responses := t.askOthers(ctx, self)
		if ctx.Err() != nil || slices.Contains(responses, nil) {
			return nil
		}
		if err := misplaced(self, responses); err != nil {
			return err
		}
		sleep(ctx, t.cfg.pause())
	}
}

// misplaced returns the error of CheckPlace, given the responses of the other nodes.
func misplaced(self local, responses []error) error {
	elsewhere, reason := 0, ""
	for _, err := range responses {
		if r, ok := errors.AsType[*Refusal](err); ok && r.Code == CodeOtherCluster {
			elsewhere, reason = elsewhere+1, r.Reason
		}
	}
	if 2*elsewhere <= len(self.roster.Nodes) {
		return nil
	}
	return fmt.Errorf("its data directory is of another cluster than most nodes at its peers' addresses (%s): name this node's directory in their cluster with --data-dir", reason)
}
