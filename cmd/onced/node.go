package main

import (
	"net/http"
	"net/url"
	"slices"
)

// nodeCmd has the commands that change the nodes and the leader.
type nodeCmd struct {
	List      statusCmd        `cmd:"" help:"Show the nodes of the cluster: the same as onced status."`
	Add       nodeAddCmd       `cmd:"" help:"Add a node that was started with --join or --await-bootstrap, and waits."`
	Remove    nodeRemoveCmd    `cmd:"" help:"Remove a node permanently."`
	Transfer  nodeTransferCmd  `cmd:"" help:"Transfer leadership to another node."`
	Bootstrap nodeBootstrapCmd `cmd:"" help:"Form the new cluster that nodes with --await-bootstrap wait for. Run this once, on any of them."`
}

type nodeAddCmd struct {
	target
	ID       string `arg:"" name:"id" help:"Node id that the new node was started with."`
	RaftAddr string `arg:"" help:"Raft address that the new node was started with."`
	Nonvoter bool   `help:"Add it without a vote."`
}

// Run waits until the node is in the cluster. If --addr also names the new node, Run asks the others.
func (c *nodeAddCmd) Run(s *session) error {
	if len(c.Addr) > 1 {
		if others := slices.DeleteFunc(slices.Clone(c.Addr), func(addr string) bool { return c.isNew(s, addr) }); len(others) > 0 {
			c.Addr = others
		}
	}
	body := object{"id": c.ID, "raft_addr": c.RaftAddr, "voter": !c.Nonvoter}
	return c.call(s.ctx, http.MethodPost, "/v1/cluster/nodes", nil, body, nil)
}

// isNew reports whether the new node itself answers at addr. It cannot add itself to a cluster that
// it does not know.
func (c *nodeAddCmd) isNew(s *session, addr string) bool {
	one := c.target
	one.Addr = []string{addr}
	_, status, err := one.status(s.ctx, "/v1/cluster")
	return err == nil && status.Node == c.ID
}

type nodeRemoveCmd struct {
	target
	ID string `arg:"" name:"id" help:"Node id."`
}

// Run waits until the node is removed.
func (c *nodeRemoveCmd) Run(s *session) error {
	return c.call(s.ctx, http.MethodDelete, "/v1/cluster/nodes/"+url.PathEscape(c.ID), nil, nil, nil)
}

type nodeTransferCmd struct {
	target `json:"-"`
	To     string `arg:"" optional:"" json:"to,omitempty" help:"Node id. Default: the node that has applied most."`
}

// Run waits until another node leads.
func (c *nodeTransferCmd) Run(s *session) error {
	return c.call(s.ctx, http.MethodPost, "/v1/cluster/transfer", nil, c, nil)
}
