package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/onced/onced/fsm"
)

// A node's --unique adds fields to the cluster's list, and keeps them there. Leaving the flag out removes nothing.

// ErrUniqueFlag stops a node whose --unique has a field that the cluster lacks, and that `onced unique add` would refuse.
var ErrUniqueFlag = errors.New("--unique cannot be applied")

// errVetting is why a node with a doubtful name is not ready until it knows whether the cluster uses that name.
var errVetting = errors.New("this node has yet to learn whether the cluster has the fields of its --unique")

// keepFlagsListed adds the fields of this node's flags whenever the cluster lacks them.
func (n *Node) keepFlagsListed() {
	err := n.vetFlags()
	if err == nil {
		n.vetting.Store(false)
		for range every(n.context, checkInterval) {
			if err = n.listFlags(); err != nil {
				break
			}
		}
	}
	if n.context.Err() == nil {
		n.fail(err)
	}
}

// listFlags adds the missing fields once. It fails only if the cluster has no room for them.
func (n *Node) listFlags() error {
	u := n.UniqueFields()
	mustWait := func(name string) bool { return AddCommand(name, false).NeededLevel() > u.Meta.FeatureLevel }
	if !u.Meta.Bound() || len(slices.DeleteFunc(u.unlisted(u.Flags), mustWait)) == 0 || n.ReadBarrier(n.context) != nil {
		return nil
	}
	u = n.UniqueFields()
	if err := u.CheckRoom(u.Flags...); err != nil {
		return fmt.Errorf("%w: %w", ErrUniqueFlag, err)
	}
	for _, name := range slices.DeleteFunc(u.unlisted(u.Flags), mustWait) {
		_, _ = n.Propose(n.context, AddCommand(name, false)) // the next round shows a failure
	}
	return nil
}

func isDoubtfulField(name string) bool { return WhyBadFieldName(name, false) != "" }

// vetFlags fails for a doubtful name, unless the cluster lists it, or has index entries under it. It refuses
// a name only after this node has caught up: a node that has just joined or crashed may lack either.
func (n *Node) vetFlags() error {
	for _, name := range n.cfg.Unique {
		for caughtUp := false; isDoubtfulField(name); caughtUp = n.ReadBarrier(n.context) == nil {
			known, err := n.knowsField(name)
			if known {
				break
			}
			if err == nil && caughtUp {
				return fmt.Errorf("%w: the cluster has no field %q: %s", ErrUniqueFlag, name, WhyBadFieldName(name, false))
			}
			if err := n.backOff(n.context, 2, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

func (n *Node) knowsField(name string) (bool, error) {
	if n.state.Meta().UniqueField(name).Enforced() {
		return true, nil
	}
	return n.HasEntries(name)
}

// RemoveUnique begins to remove a unique field. It returns ErrConflict while a responding node has the field in its
// flags, as that node would add it again.
func (n *Node) RemoveUnique(ctx context.Context, field string) (*fsm.Outcome, error) {
	if err := n.committer.awaitLevel(ctx, fsm.UniqueLevel); err != nil {
		return nil, err
	}
	for _, node := range n.state.Meta().Nodes {
		flags := n.cfg.Unique
		if node.Id != n.cfg.NodeID {
			response, _ := n.pinger.ping(ctx, node.Id, ping{})
			flags = response.Unique
		}
		if slices.Contains(flags, field) {
			return nil, fmt.Errorf("%w: %s runs with --unique %s, and would add it again: restart every node without that field first", ErrConflict, node.Id, field)
		}
	}
	return n.Propose(ctx, &fsm.Command{Kind: fsm.Kind_REMOVE_UNIQUE, UniqueFields: []string{field}})
}
