package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/cluster/state"
)

var (
	errNoTarget     = errors.New("there is no other voter")
	errTargetBehind = errors.New("the target voter has not caught up, or no voter has: try again later, or choose another node")
)

// catchUpTimeout bounds the wait for a target to catch up, which usually takes up to 1 s after an
// outage. Raft would wait for that too, but it refuses commands meanwhile. So the leader waits here
// first, where it still accepts them.
const catchUpTimeout = 3 * time.Second

// transfers moves leadership from this node to another voter, the target. It waits for targets that
// have caught up (awaitTargets), and then lets raft try them one by one (toFirst).
type transfers struct {
	*process
	raft   *consensus
	state  *state.State
	pinger *pinger
}

// serve carries out an operator's request, and returns once the new leader is known.
func (t *transfers) serve(ctx context.Context, to string) error {
	switch {
	case to == t.cfg.NodeID:
		return nil
	case to == "", slices.Contains(t.raft.voters(), to):
		if err := t.toVoter(ctx, to); err != nil {
			return changeError(err)
		}
		return t.awaitSuccessor(ctx, to)
	case t.state.Meta().Node(to) != nil:
		return fmt.Errorf("%w: %s is not a voter", ErrConflict, to)
	}
	return fmt.Errorf("%w: %s", ErrUnknownNode, to)
}

// toVoter transfers leadership to the voter with the id to. If to is "", it tries every voter that has
// caught up, beginning with the one that has applied most. The error is errNotLeader if this node no
// longer leads.
func (t *transfers) toVoter(ctx context.Context, to string) error {
	targets, err := t.awaitTargets(ctx, to)
	if err != nil {
		return err
	}
	err = t.toFirst(ctx, targets)
	if to == "" && errors.Is(err, errNotLeader) {
		return nil // this node lost the lead during the transfer, and any successor will do
	}
	return err
}

// toFirst transfers leadership to the first of the targets that takes it. On a busy machine, raft may
// report a failure although the target's election goes on. So it stops once this node no longer leads.
func (t *transfers) toFirst(ctx context.Context, targets []raft.Server) (err error) {
	for _, target := range targets {
		err = t.raft.trans.Transfer(ctx, target, t.context.Done())
		switch {
		case err == nil, ctx.Err() != nil, errors.Is(err, raftfix.ErrStopped):
			return err
		case !t.raft.leads():
			return errNotLeader
		}
	}
	return err
}

// awaitSuccessor waits until another node leads. For raft, a transfer is complete earlier: when this
// node steps down, at the beginning of the election. If to is not "", that node must be the one.
func (t *transfers) awaitSuccessor(ctx context.Context, to string) error {
	for tries := 0; ; tries++ {
		leader, changed := t.raft.leader.get()
		switch {
		case leader != "" && leader != t.cfg.NodeID:
			if to != "" && leader != to {
				return fmt.Errorf("%w: %s was elected instead of %s: try again", ErrConflict, leader, to)
			}
			return nil
		case t.raft.leads():
			return fmt.Errorf("%w: no other node was elected, and %s is the leader again", ErrConflict, t.cfg.NodeID)
		case t.backOff(ctx, tries, changed) != nil:
			return &unavailable{maybeApplied: true}
		}
	}
}

// awaitTargets waits until a voter has caught up: it has responded to a ping since this call began, and has
// applied all that this node had applied then. It returns all such voters, or only to if that is not "".
func (t *transfers) awaitTargets(ctx context.Context, to string) ([]raft.Server, error) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	called := time.Now()
	index := t.state.Applied()
	for tries := 0; ; tries++ {
		targets, err := t.fitTargets(to, called, index)
		switch {
		case !t.raft.leads():
			return nil, errNotLeader
		case err == nil, errors.Is(err, errNoTarget), errors.Is(err, raftfix.ErrTransferFailed):
			return targets, err
		case t.backOff(ctx, tries, nil) != nil:
			return nil, err
		}
	}
}

// fitTargets returns the fit voters, sorted by how much they have applied, the most first. A fit one
// has responded to a ping after since, has applied the entry at index, can lead, and is no candidate. If to
// is not "", only that voter counts. If none is fit, the error is that of the voter that came closest.
func (t *transfers) fitTargets(to string, since time.Time, index uint64) (fit []raft.Server, err error) {
	// From worst to closest. If n2 is unreachable and n3 only lags, the error is errTargetBehind.
	reasons := []error{errNoTarget, raftfix.ErrTransferFailed, raftfix.ErrUnreachable, errTargetBehind}
	closest := 0
	for _, target := range t.targets() {
		if to != "" && string(target.ID) != to {
			continue
		}
		last := t.pinger.contact(string(target.ID))
		err := t.raft.trans.CheckTransfer(target.ID)
		switch {
		case err != nil: // a recent transfer to it failed, or raft cannot reach it
		case last.at.Before(since):
			err = raftfix.ErrUnreachable
		case last.applied < index, !last.report.Fitness.CanLead():
			err = errTargetBehind
		case last.role == raft.Candidate.String(): // it has just lost an election, and its raft would ignore the transfer
			err = errTargetBehind
		default:
			fit = append(fit, target)
		}
		closest = max(closest, slices.Index(reasons, err))
	}
	if len(fit) == 0 {
		return nil, reasons[closest]
	}
	applied := func(s raft.Server) uint64 { return t.pinger.contact(string(s.ID)).applied }
	slices.SortStableFunc(fit, func(a, b raft.Server) int { return cmp.Compare(applied(b), applied(a)) })
	return fit, nil
}

func (t *transfers) targets() []raft.Server { // the other voters
	return slices.DeleteFunc(slices.Clone(t.raft.servers()), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter || string(s.ID) == t.cfg.NodeID
	})
}
