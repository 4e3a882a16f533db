package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/onced/onced/fsm"
)

// This file has both sides of an admission, in which a running cluster adds a node that waits for
// it: the leader calls Admit, and the new node runs receiveAdmission.

// awaitAdmission returns once the cluster in Config.Join has admitted the node.
func (t *Transport) awaitAdmission(ctx context.Context) error {
	l := t.localState()
	addr := l.addr
	if host, port, _ := net.SplitHostPort(addr); unspecified(host) {
		addr = "<its address>:" + port
	}
	why := fmt.Sprintf("waiting to be added to the cluster of %s: on a running node, `onced node add %s %s`", l.joinAddr, l.id, addr)
	t.setWhyNotFormed(why)
	again := time.NewTicker(time.Minute)
	defer again.Stop()
	for {
		t.log.Info(why)
		select {
		case <-t.formed:
			return nil
		case <-again.C:
		case <-ctx.Done():
			return fmt.Errorf("wait to be added: %w", ctx.Err())
		}
	}
}

// Admit tells the node that waits at addr that it now belongs to this cluster. nodes is the
// node table. It must already contain the node, with its incarnation. Admit can be repeated.
func (t *Transport) Admit(ctx context.Context, addr string, clusterID []byte, nodes []*fsm.Node) error {
	r, err := rosterOf(clusterID, t.localState().roster.Index, nodes)
	if err != nil {
		return err
	}
	m, ok := r.at(addr)
	if !ok {
		return errors.New("no node has that address")
	}
	c, err := t.dial(ctx, forAdmit, m)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, c.interrupt)()
	if err := writeMessage(c, r); err != nil {
		return err
	}
	a, err := readAnswer(c)
	if err != nil {
		return fmt.Errorf("wait for the answer: %w", err)
	}
	if refused := a.refusal(); refused != nil {
		return refused
	}
	return nil
}

// receiveAdmission reads the admission that follows p, stores it if it is accepted, and answers.
func (t *Transport) receiveAdmission(c *conn, p preface) {
	data, err := readMessage(c)
	if err != nil {
		return
	}
	a, err := parseAdmission(data)
	if err != nil {
		t.logLimited(slog.LevelWarn, "admission"+p.ID, "refused an admission that cannot be read", "peer", p.ID, "error", err)
		return
	}
	l := t.localState()
	v := judgeAdmission(l, p, a)
	if v.Code == accepted {
		if first, err := t.bind(a, true); err != nil {
			t.log.Error("cannot store the admission to a cluster", "error", err)
			v = refuse(CodeNotReady, "%s cannot store its admission: see its log", l.id)
		} else if first {
			t.log.Info("admitted to the cluster", "cluster", a.Cluster, "by", p.ID, "members", names(a.list()))
		}
	} else {
		t.logLimited(slog.LevelWarn, fmt.Sprint("admission", p.ID, v.Code), "refused an admission", "peer", p.ID, "reason", v.Reason)
	}
	_ = t.reply(c, v)
}
