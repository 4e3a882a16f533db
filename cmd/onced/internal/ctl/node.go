package ctl

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/internal/holder"
)

type NodeCmd struct {
	List      StatusCmd        `cmd:"" help:"Show the cluster's nodes. This is an alias of onced status."`
	Add       nodeAddCmd       `cmd:"" help:"Add a node to the cluster. The node must already be running, with an empty data directory, and with --join or the cluster's nodes in --peers."`
	Remove    nodeRemoveCmd    `cmd:"" help:"Remove a node from the cluster permanently."`
	Transfer  nodeTransferCmd  `cmd:"" help:"Transfer leadership to another node."`
	Bootstrap nodeBootstrapCmd `cmd:"" help:"Form a new, empty cluster from the nodes in --peers. Run this once, against any one of them."`
}

type nodeAddCmd struct {
	target
	ID       string `arg:"" name:"id" help:"The new node's --node-id."`
	RaftAddr string `arg:"" help:"The new node's Raft address."`
	Nonvoter bool   `help:"Add the node as a non-voting member, which replicates the data but does not count towards quorum."`
}

// Run waits until the node is in the cluster. If --addr also names the new node, Run asks the others.
func (c *nodeAddCmd) Run(s *console.Session) error {
	if len(c.Addr) > 1 {
		if others := slices.DeleteFunc(slices.Clone(c.Addr), func(addr string) bool { return c.isNew(s, addr) }); len(others) > 0 {
			c.Addr = others
		}
	}
	body := object{"id": c.ID, "raft_addr": c.RaftAddr, "voter": !c.Nonvoter}
	return c.call(s.Ctx, http.MethodPost, "/v1/cluster/nodes", nil, body, nil)
}

// isNew reports whether the new node itself responds at addr. It cannot add itself to a cluster that
// it does not know.
func (c *nodeAddCmd) isNew(s *console.Session, addr string) bool {
	_, status, err := c.at(addr, c.Timeout).status(s.Ctx)
	return err == nil && status.Node == c.ID
}

type nodeRemoveCmd struct {
	target
	ID string `arg:"" name:"id" help:"ID of the node to remove."`
}

func (c *nodeRemoveCmd) Run(s *console.Session) error {
	return c.call(s.Ctx, http.MethodDelete, "/v1/cluster/nodes/"+url.PathEscape(c.ID), nil, nil, nil)
}

type nodeTransferCmd struct {
	target `json:"-"`
	To     string `arg:"" optional:"" json:"to,omitempty" help:"ID of the node that should become the leader. Default: the most up-to-date node."`
}

// Run waits until another node leads.
func (c *nodeTransferCmd) Run(s *console.Session) error {
	return c.call(s.Ctx, http.MethodPost, "/v1/cluster/transfer", nil, c, nil)
}

type nodeBootstrapCmd struct {
	target
	Until time.Time `help:"Deadline for automated jobs, such as 2026-03-01T10:15:00Z. The command retries until then. After the deadline it never forms a cluster, and fails unless one already exists." placeholder:"TIME"`
}

// Run waits until the cluster has formed.
//
// A job can run again months later, when the nodes have lost their volumes. It must not form an
// empty cluster then, so its permission ends at Until.
func (c *nodeBootstrapCmd) Run(s *console.Session) error {
	bootstrap := func() error { return c.call(s.Ctx, http.MethodPost, "/v1/cluster/bootstrap", nil, nil, nil) }
	if c.Until.IsZero() {
		return bootstrap()
	}
	var last error // of the last try
	for time.Now().Before(c.Until) {
		err := bootstrap()
		if err == nil || !holder.Sleep(s.Ctx, pollEvery) {
			return err
		}
		if last == nil {
			fmt.Fprintf(s.Stderr, "Waiting for the nodes: %v\n", err)
		}
		last = err
	}
	_, status, err := c.status(s.Ctx) // too late to form a cluster, but there may be one
	if err == nil && status.ClusterID != "" {
		return nil
	}
	return errors.Join(fmt.Errorf("--until %s has passed, so no cluster is formed: restore a backup, or remove --until to form an empty cluster", c.Until.Format(time.RFC3339)), last, err)
}
