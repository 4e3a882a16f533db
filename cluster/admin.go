package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/fsm"
)

// adminRequest asks the leader to change the members, or to transfer leadership. Any node accepts
// such a command, and runOnLeader sends it to the leader.
type adminRequest struct {
	Op    string `json:"op"` // add, remove, transfer, or move: give a member its new address
	ID    string `json:"id,omitempty"`
	Addr  string `json:"addr,omitempty"`
	Voter bool   `json:"voter,omitempty"`
	// Incarnation is set if a removal is repeated at the next leader, as a lost one may have done
	// it. It is the random number in the data directory of the node to remove. Without it, the
	// repeat could remove a new node that was added with the same id.
	Incarnation []byte `json:"incarnation,omitempty"`
	target      []byte // becomes Incarnation if the removal is repeated
}

// adminAnswer is the leader's answer: its error, if any, as kind and text.
type adminAnswer struct {
	Kind string `json:"kind,omitempty"` // "" is success
	Text string `json:"text,omitempty"`
	Lost bool   `json:"lost,omitempty"` // the error is errLeaderLost
}

// adminKinds has the kinds of error that the asking node must tell apart.
var adminKinds = map[string]error{
	"moved":       errNotLeader,
	"unavailable": ErrUnavailable,
	"unknown":     ErrUnknownNode,
	"invalid":     ErrInvalidNode,
	"conflict":    ErrConflict,
	"kept":        errOldAddressWorks,
}

// errNotLeader: nothing was done, because another node leads, or is about to.
var errNotLeader = errors.New("another node leads")

// errLeaderLost: the leader was lost, and may have done what was asked. The next leader gets the
// same request. After any other error of type unavailable, nothing is repeated. errors.Is tells
// them apart, as it compares pointers.
var errLeaderLost error = &unavailable{maybeApplied: true}

func answerOf(err error) adminAnswer {
	if err == nil {
		return adminAnswer{}
	}
	for kind, target := range adminKinds {
		if errors.Is(err, target) {
			return adminAnswer{kind, err.Error(), errors.Is(err, errLeaderLost)}
		}
	}
	return adminAnswer{Kind: "internal", Text: err.Error()}
}

func (a adminAnswer) err() error {
	switch {
	case a.Kind == "":
		return nil
	case a.Lost:
		return errLeaderLost
	}
	if target, ok := adminKinds[a.Kind]; ok {
		return fmt.Errorf("%w: %s", target, strings.TrimPrefix(a.Text, target.Error()+": "))
	}
	return errors.New(a.Text)
}

// runOnLeader sends req to the leader, and waits for one if there is none. If the leader is lost
// during a change of members, the next leader gets the same request, and does only what is still
// missing.
func (n *Node) runOnLeader(ctx context.Context, req adminRequest) error {
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	maybeDone := false
	for tries := 0; ; tries++ {
		leader, changed := n.raftLeader.get()
		if err := n.ready.checkMember(); err != nil {
			if req.Op == "remove" && req.ID == n.cfg.NodeID {
				return nil // that was the request
			}
			return err
		}
		if leader == "" {
			// Ask the others in turn. This node may hear no leader because its address has changed.
			_, members := n.peers.Roster()
			others := slices.DeleteFunc(members, func(m *fsm.Member) bool { return m.Id == n.cfg.NodeID })
			if len(others) > 0 {
				leader = others[tries%len(others)].Id
			}
		}
		err := errNotLeader
		switch leader {
		case "":
		case n.cfg.NodeID:
			err = n.serveAdmin(ctx, req)
		default:
			err = n.askLeader(ctx, leader, req)
		}
		switch {
		case errors.Is(err, errLeaderLost) && req.Op != "transfer": // a second transfer would move leadership once more
			maybeDone, req.Incarnation = true, req.target
		case maybeDone && req.Op == "remove" && errors.Is(err, ErrUnknownNode):
			return nil // the lost leader had removed it
		case !errors.Is(err, errNotLeader):
			return err
		}
		if err := n.backOff(ctx, tries, changed); err != nil {
			return &unavailable{maybeApplied: maybeDone}
		}
	}
}

func (n *Node) askLeader(ctx context.Context, leader string, req adminRequest) error {
	b, err := json.Marshal(req)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	f, err := n.links.to(leader).ask(ctx, frameAdmin, b)
	switch {
	case errors.Is(err, errNotSent):
		return errNotLeader
	case errors.Is(err, errBroken):
		return errLeaderLost
	case err != nil:
		return &unavailable{maybeApplied: true}
	}
	var a adminAnswer
	if err := json.Unmarshal(f.Payload, &a); err != nil {
		return fmt.Errorf("decode answer: %w", err)
	}
	return a.err()
}

// serveAdmin carries out req as the leader. An error while this node stops may have no other cause,
// so it becomes errLeaderLost, and the next leader is asked.
func (n *Node) serveAdmin(ctx context.Context, req adminRequest) error {
	err := n.runAdmin(ctx, req)
	if err != nil && !errors.Is(err, ErrUnknownNode) && n.context.Err() != nil {
		return errLeaderLost
	}
	return err
}

func (n *Node) runAdmin(ctx context.Context, req adminRequest) error {
	if n.raft.State() != raft.Leader {
		return errNotLeader
	}
	switch req.Op {
	case "add":
		err := n.changeMembers(ctx, func() error { return n.add(ctx, req) })
		if err == nil && req.Voter {
			return n.awaitVote(ctx, req.ID)
		}
		return err
	case "move":
		return n.changeMembers(ctx, func() error { return n.move(ctx, req) })
	case "remove":
		return n.changeMembers(ctx, func() error { return n.remove(ctx, req) })
	case "transfer":
		return n.transfer(ctx, req.ID)
	}
	return fmt.Errorf("%w: operation %q", ErrInvalidNode, req.Op)
}
