package cluster

import (
	"context"
	"errors"

	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/shed"
)

// A node has at most three full log entries of new keys on their way: one to the leader, one in its queue, and one
// that is being committed. So a command weighs its size, but at most an entry, and at least so much that 2,048 fill
// the room. Package shed explains how the others wait.
const (
	newKeysRoom  = 3 * maxBatchBytes
	minKeyWeight = newKeysRoom / (2 * maxBatchCommands)
)

// NewKeys returns the gate at which creates and claims of new keys wait at this node.
func (n *Node) NewKeys() *shed.Gate { return n.newKeys }

// commitBegin commits the command of Begin. known says whether this node has a record of its key. Only a new key waits
// in line: the claim of a known one may be the clean-up of a grant that got lost, and a CANCEL ends work.
func (n *Node) commitBegin(ctx context.Context, c *fsm.Command, known bool) (_ rpc.Result, err error) {
	if known || c.Kind == fsm.Kind_CANCEL {
		return n.committer.commit(ctx, c)
	}
	// Other requests had their turn in package api. A gateway's claim is not known as one until it is here.
	if c.Surface == fsm.Surface_SURFACE_GATEWAY && n.newKeys.AwaitTurn() {
		return rpc.Result{}, n.newKeys.Refuse()
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RequestTimeout)
	defer cancel()
	ticket, err := n.newKeys.Enter(ctx, min(max(c.SizeVT(), minKeyWeight), maxBatchBytes))
	if _, refused := errors.AsType[*shed.Refusal](err); refused {
		return rpc.Result{}, err
	} else if err != nil {
		return rpc.Result{}, &unavailable{}
	}
	defer func() { n.newKeys.Leave(ticket, err == nil) }()
	return n.committer.commit(ctx, c)
}
