package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/limits"
)

// This file has the commands by which an operator manages nodes. Any node accepts them. All but
// Bootstrap become an adminRequest, which runOnLeader takes to the leader.

// AddNode adds the node that waits at addr, for example because it was started with --join. A new
// voter counts in the quorum once it has caught up. AddNode waits until then, but at most for
// voteTimeout.
func (n *Node) AddNode(ctx context.Context, id, addr string, voter bool) error {
	if !limits.IsName(id) {
		return fmt.Errorf("%w: node id %q: %s", ErrInvalidNode, id, peer.IDRule)
	}
	if err := checkAddr(addr); err != nil {
		return fmt.Errorf("%w: raft address: %w", ErrInvalidNode, err)
	}
	return n.admin.runOnLeader(ctx, adminRequest{Op: "add", ID: id, Addr: addr, Voter: voter})
}

// RemoveNode removes a node permanently. Its data directory is never admitted again.
func (n *Node) RemoveNode(ctx context.Context, id string) error {
	req := adminRequest{Op: "remove", ID: id, Confirms: true}
	_, nodes := n.peers.Roster() // not the state's table: after a crash, that may have a former node with this id
	for _, node := range nodes {
		if node.Id == id {
			req.target = node.Incarnation
		}
	}
	return n.admin.runOnLeader(ctx, req)
}

type callerKey struct{}

// WithCaller returns a context for RemoveNode. mayBeGone reports whether the caller may have given up.
func WithCaller(ctx context.Context, mayBeGone func() bool) context.Context {
	return context.WithValue(ctx, callerKey{}, mayBeGone)
}

func callerMayBeGone(ctx context.Context) bool {
	mayBeGone, ok := ctx.Value(callerKey{}).(func() bool)
	return ok && mayBeGone()
}

// Transfer transfers leadership to a voter: the one with the id to, or if that is "", the one that
// has applied most.
func (n *Node) Transfer(ctx context.Context, to string) error {
	return n.admin.runOnLeader(ctx, adminRequest{Op: "transfer", ID: to})
}

// Bootstrap makes the nodes of a new cluster form it, if they were started with AwaitBootstrap. It
// returns once this node belongs to a cluster. The error says what is still missing.
func (n *Node) Bootstrap(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	if err := n.peers.Bootstrap(ctx); err != nil {
		return fmt.Errorf("%w: %w", ErrConflict, err)
	}
	return nil
}

// admin takes an operator's request to the leader, and carries it out if this node leads.
type admin struct {
	*process   // has cfg, context and backOff
	raft       *consensus
	ready      *readiness
	peers      *peer.Transport
	conns      *rpc.Conns
	elections  *elections
	committer  *committer
	membership *membership
	transfers  *transfers
}

const adminTimeout = 30 * time.Second

// adminRequest asks the leader to change the node with the id ID, or to transfer leadership to it.
type adminRequest struct {
	Op    string `json:"op"` // add, remove, transfer, or move: give a node its new address
	ID    string `json:"id,omitempty"`
	Addr  string `json:"addr,omitempty"`
	Voter bool   `json:"voter,omitempty"`
	// PassedOn: a follower has passed this move on to the leader. That happens only once, so it cannot circle.
	PassedOn bool `json:"passed_on,omitempty"`
	// Incarnation identifies the data directory of the node to remove. The first try leaves it empty.
	// If the leader is lost, it may have removed the node, and a new node may have taken the id since.
	// So later tries set Incarnation, and the next leader spares a node that has another one.
	Incarnation []byte `json:"incarnation,omitempty"`
	target      []byte // not sent: the node's incarnation when RemoveNode began, or the one confirmed since
	// Confirms: to a removal without Incarnation, the leader only responds with the node's incarnation
	// (unconfirmed), and the sender repeats the request with that.
	//
	// Suppose a partition holds up the removal of n3. After 5 s the operator gives up, repeats it at another node, and
	// adds a new n3. When the first request arrives, the leader names another incarnation than target. The sender's
	// roster may just have been outdated, so it confirms that one too, but only if its caller still waits.
	Confirms bool `json:"confirms,omitempty"`
}

// unconfirmed: nothing was done, because the removal must name this incarnation (adminRequest.Confirms).
type unconfirmed struct{ incarnation []byte }

func (*unconfirmed) Error() string { return "the removal must name the node's data directory" }

// adminResponse is the leader's response: its error, if any, as kind and text.
type adminResponse struct {
	Kind string `json:"kind,omitempty"` // "" is success
	Text string `json:"text,omitempty"`
	Lost bool   `json:"lost,omitempty"` // the error is errLeaderLost
	// Confirm is set instead if the error is unconfirmed.
	Confirm []byte `json:"confirm,omitempty"`
}

// adminKinds names the errors that cross the network: adminResponseOf encodes them, and err decodes them.
var adminKinds = map[string]error{
	"moved":       errNotLeader, // leadership has moved; unrelated to the Op "move"
	"unavailable": ErrUnavailable,
	"unknown":     ErrUnknownNode,
	"invalid":     ErrInvalidNode,
	"conflict":    ErrConflict,
	"kept":        errOldAddressWorks, // the Op "move" was refused (moved.go)
}

// errNotLeader: nothing was done, because another node leads, or is about to.
var errNotLeader = errors.New("another node is the leader")

// errLeaderLost: the leader was lost, and may have done what was asked. runOnLeader then asks the next
// leader. Any other *unavailable, such as a timeout, ends the request, even if its fields are the same.
var errLeaderLost error = &unavailable{maybeApplied: true}

func adminResponseOf(err error) adminResponse {
	if err == nil {
		return adminResponse{}
	}
	if u, ok := errors.AsType[*unconfirmed](err); ok {
		return adminResponse{Confirm: u.incarnation}
	}
	for kind, target := range adminKinds {
		if errors.Is(err, target) {
			return adminResponse{Kind: kind, Text: err.Error(), Lost: errors.Is(err, errLeaderLost)}
		}
	}
	return adminResponse{Kind: "internal", Text: err.Error()}
}

func (r adminResponse) err() error {
	switch {
	case len(r.Confirm) > 0:
		return &unconfirmed{r.Confirm}
	case r.Kind == "":
		return nil
	case r.Lost:
		return errLeaderLost
	}
	if target, ok := adminKinds[r.Kind]; ok {
		return fmt.Errorf("%w: %s", target, strings.TrimPrefix(r.Text, target.Error()+": "))
	}
	return errors.New(r.Text)
}

// runOnLeader sends req to the leader, and waits for one if there is none. If the leader is lost
// during a change, the next leader gets the same request, and does only what is still missing.
func (a *admin) runOnLeader(ctx context.Context, req adminRequest) error {
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	if err := a.committer.awaitFormed(ctx); err != nil {
		return err
	}
	maybeDone := false // a leader was lost while it had req
	for tries := 0; ; tries++ {
		leader, changed := a.raft.leader.get() // changed is closed when the leader changes
		if err := a.ready.checkRemoved(); err != nil {
			if req.Op == "remove" && req.ID == a.cfg.NodeID {
				return nil // this node asked for its own removal, which has succeeded
			}
			return err
		}
		if leader == "" || a.raft.joining() && a.elections.leaderless() { // while this node is joining, raft does not forget a lost leader
			// A leader may exist, but still send to this node's old address. So try each other node in turn.
			_, nodes := a.peers.Roster()
			others := slices.DeleteFunc(nodes, func(node *fsm.Node) bool { return node.Id == a.cfg.NodeID })
			if len(others) > 0 {
				leader = others[tries%len(others)].Id
			}
		}
		err := errNotLeader
		switch leader {
		case "": // there is no node to ask
		case a.cfg.NodeID:
			err = a.serve(ctx, req)
		default:
			err = a.askLeader(ctx, leader, req)
		}
		switch u, mustConfirm := errors.AsType[*unconfirmed](err); {
		case mustConfirm && !bytes.Equal(u.incarnation, req.target) && callerMayBeGone(ctx):
			return fmt.Errorf("%w: %s may have been added after this request began, and the caller has closed its connection: repeat the request to remove that node", ErrConflict, req.ID)
		case mustConfirm:
			req.Incarnation, req.target = u.incarnation, u.incarnation
		case errors.Is(err, errLeaderLost) && req.Op != "transfer": // a second transfer would move leadership once more
			maybeDone, req.Incarnation = true, req.target
		case maybeDone && req.Op == "remove" && errors.Is(err, ErrUnknownNode):
			return nil // the lost leader had removed it
		case !errors.Is(err, errNotLeader): // success, or an error that another try would not mend
			return err
		}
		if a.backOff(ctx, tries, changed) != nil {
			return &unavailable{maybeApplied: maybeDone}
		}
	}
}

func (a *admin) askLeader(ctx context.Context, leader string, req adminRequest) error {
	var response adminResponse
	switch err := a.conns.To(leader).AskJSON(ctx, rpc.FrameAdmin, req, &response); {
	case errors.Is(err, rpc.ErrNotSent):
		return errNotLeader
	case errors.Is(err, rpc.ErrBroken):
		return errLeaderLost
	case isAny(err, context.DeadlineExceeded, context.Canceled):
		return &unavailable{maybeApplied: true}
	case err != nil:
		return err
	}
	return response.err()
}

// serve carries out req as the leader. While this node is stopping, an error may be due to that alone.
// So serve returns errLeaderLost instead, and the next leader is asked.
func (a *admin) serve(ctx context.Context, req adminRequest) error {
	err := a.run(ctx, req)
	if err != nil && !errors.Is(err, ErrUnknownNode) && a.context.Err() != nil {
		return errLeaderLost
	}
	return err
}

func (a *admin) run(ctx context.Context, req adminRequest) error {
	if !a.raft.leads() {
		if req.Op == "move" {
			return a.passOnMove(ctx, req)
		}
		return errNotLeader
	}
	switch req.Op {
	case "add":
		err := a.membership.change(ctx, func() error { return a.membership.add(ctx, req) })
		if err == nil && req.Voter {
			return a.membership.awaitVote(ctx, req.ID)
		}
		return err
	case "move":
		return a.membership.change(ctx, func() error { return a.membership.move(ctx, req) })
	case "remove":
		return a.membership.change(ctx, func() error { return a.membership.remove(ctx, req) })
	case "transfer":
		return a.transfers.serve(ctx, req.ID)
	}
	return fmt.Errorf("%w: operation %q", ErrInvalidNode, req.Op)
}
