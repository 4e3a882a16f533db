package cluster

import (
	"errors"
	"slices"

	"github.com/onced/onced/cluster/state"
)

// Callers distinguish these errors with errors.Is.
var (
	// ErrUnavailable: no certain response from a quorum in time. After Propose, the command may
	// have been applied. After Begin with a claim, the caller must not run the request.
	// A request that fails with ErrRemoved, ErrDamaged, ErrBehind or a NotFormedError matches it too.
	ErrUnavailable = errors.New("no quorum in time")
	// ErrRemoved: this node was removed from its cluster, and refuses everything. Ask another node.
	ErrRemoved = errors.New("this node was removed from its cluster: send requests to another node, and stop this one")
	// ErrDamaged: this node's store is damaged, and the node refuses all keys. Ask another node.
	ErrDamaged = state.ErrDamaged
	// ErrLoading: a read met a store that has yet to load its keys, as after a snapshot. Ask again.
	ErrLoading = state.ErrLoading
	// ErrBehind: there is a quorum, but this node has yet to apply what it has committed. Ask another node.
	ErrBehind = errors.New("this node has not caught up with its cluster yet")
	// ErrUnknownNode: no node has that id.
	ErrUnknownNode = errors.New("no such node")
	// ErrInvalidNode: the request names no node that can be added.
	ErrInvalidNode = errors.New("invalid node")
	// ErrFull: the store has reached its maximum size, and the key is new.
	ErrFull = errors.New("there is no space for a new key")
	// ErrConflict: the state of the cluster does not allow it now.
	ErrConflict = errors.New("conflict with the cluster's current state")
)

// NotFormedError says that this node belongs to no cluster yet, so nothing was applied. Ask another node.
type NotFormedError struct {
	// Reason is that of Ready. It is for operators, and names the addresses of nodes.
	Reason error
}

func (e *NotFormedError) Error() string { return e.Reason.Error() }

// unavailable is the error of a command that got no certain response in time.
type unavailable struct {
	maybeApplied bool  // the command may have been applied, or may still be
	cause        error // if the quorum is not at fault: ErrRemoved, ErrDamaged, ErrBehind, ErrLoading or a *NotFormedError
}

func (e *unavailable) Error() string {
	switch {
	case e.cause != nil:
		return e.cause.Error()
	case e.maybeApplied:
		return "no confirmation from a quorum in time; the command may have been applied"
	}
	return "no quorum in time; nothing was applied"
}

func (e *unavailable) Is(target error) bool { return target == ErrUnavailable }

func (e *unavailable) Unwrap() error { return e.cause }

// notApplied returns the error of a command that was never sent, because a barrier before it has failed with err.
func notApplied(err error) *unavailable {
	if failure, ok := errors.AsType[*unavailable](err); ok {
		return &unavailable{cause: failure.cause}
	}
	return &unavailable{}
}

// isAny reports whether err is one of the targets.
func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
