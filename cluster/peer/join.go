package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/shell"
)

// An admission adds a node to a running cluster. The new node starts with --join, and waits
// (awaitAdmission). When an operator adds it, the leader sends it the table of the cluster's nodes
// (Admit). The new node stores that table, and belongs to the cluster from then on (receiveAdmission).

// awaitAdmission returns once the cluster in Config.Join has admitted the node.
func (t *Transport) awaitAdmission(ctx context.Context) error {
	self := t.localState()
	addr := shell.Quoted(self.addr)
	if host, port, _ := net.SplitHostPort(addr); unspecified(host) {
		addr = "<its address>:" + port
	}
	why := fmt.Sprintf("waiting to be added to the cluster of %s: on a running node, `onced node add %s %s`", self.joinAddr, self.id, addr)
	t.setWhyNotFormed(why, true)
	again := time.Tick(time.Minute)
	for {
		t.log.Info(why)
		select {
		case <-t.formed:
			return nil
		case <-again:
		case <-ctx.Done():
			return fmt.Errorf("wait to be added: %w", ctx.Err())
		}
	}
}

// Admit tells the node that waits at addr that it now belongs to this cluster. nodes is the node table,
// and must already contain the node. Admit can be repeated.
func (t *Transport) Admit(ctx context.Context, addr string, clusterID []byte, nodes []*fsm.Node) error {
	r, err := rosterOf(clusterID, t.localState().roster.Index, nodes)
	if err != nil {
		return err
	}
	newcomer, ok := r.at(addr)
	if !ok {
		return errors.New("no node has that address")
	}
	c, err := t.dial(ctx, forAdmit, newcomer)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, c.interrupt)()
	if err := writeMessage(c, r); err != nil {
		return err
	}
	res, err := readResponse(c)
	if err != nil {
		return fmt.Errorf("wait for the response: %w", err)
	}
	if res.Code != accepted {
		return res.refusal()
	}
	return nil
}

// receiveAdmission reads the node table that the dialer sends, stores it if it is accepted, and responds.
func (t *Transport) receiveAdmission(c *conn, dialer preface) {
	data, err := readMessage(c)
	if err != nil {
		return
	}
	table, err := parseAdmission(data)
	if err != nil {
		t.logLimited(slog.LevelWarn, "admission"+dialer.ID, "refused an admission that cannot be read", "peer", dialer.ID, "error", err)
		return
	}
	self := t.localState()
	v := judgeAdmission(self, dialer, table)
	if v.Code == accepted {
		if first, err := t.bind(table, true); err != nil { // stores it; true: this node joins, and is no founder
			t.log.Error("cannot store the admission to a cluster", "error", err)
			v = refuse(CodeNotReady, "%s cannot store its admission: see its log", self.id)
		} else if first {
			t.log.Info("admitted to the cluster", "cluster", table.Cluster, "by", dialer.ID, "members", names(table.list()))
		}
	} else {
		t.logLimited(slog.LevelWarn, fmt.Sprint("admission", dialer.ID, v.Code), "refused an admission", "peer", dialer.ID, "reason", v.Reason)
	}
	_ = t.reply(c, v)
}
