package cluster

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/onced/onced/cluster/election"
	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/frames"
)

// This file serves the commands, pings and operators' requests that peers send (package rpc).

// incoming is one connection over which a peer sends them.
type incoming struct {
	peer       string          // its node id
	sender     *raftfix.Sender // accepts commands from the peer's newest connection only
	connection raftfix.Connection
}

// serveCommands serves what a peer sends over one connection, until it breaks.
func (n *Node) serveCommands(_ context.Context, conn net.Conn, from string) {
	w := frames.NewWriter(conn)
	defer w.Stop()
	r := bufio.NewReaderSize(conn, 64<<10)
	in := incoming{peer: from, sender: n.senders.Of(from)}
	var err error
	if in.connection, err = rpc.ReadConnection(r); err == nil {
		err = in.sender.Open(in.connection)
	}
	for err == nil {
		var f frames.Frame
		if f, err = frames.Read(r, rpc.MaxFrame); err == nil {
			err = n.handleFrame(w, f, in)
		}
	}
	switch {
	case errors.Is(err, rpc.ErrOpening), errors.Is(err, errMalformed):
		n.log.Warn("a peer's connection is unusable", "peer", from, "err", err)
	case errors.Is(err, raftfix.ErrSuperseded):
		n.log.Debug("a peer's connection is closed", "peer", from, "err", err)
	}
}

var errMalformed = errors.New("malformed frame")

// handleFrame handles one incoming frame without blocking. After an error the connection must be closed.
func (n *Node) handleFrame(w *frames.Writer, f frames.Frame, in incoming) error {
	switch f.Kind {
	case rpc.FramePropose:
		return n.takeCommand(w, f, in)
	case rpc.FramePing:
		var p ping
		if err := json.Unmarshal(f.Payload, &p); err != nil {
			return fmt.Errorf("%w: ping: %w", errMalformed, err)
		}
		return sendJSON(w, rpc.FramePong, f.ID, n.handlePing(in.peer, p))
	case rpc.FrameAdmin:
		var req adminRequest
		if err := json.Unmarshal(f.Payload, &req); err != nil {
			return fmt.Errorf("%w: request of an operator: %w", errMalformed, err)
		}
		n.spawn(func() {
			ctx, cancel := context.WithTimeout(n.context, adminTimeout)
			defer cancel()
			_ = sendJSON(w, rpc.FrameAdminResponse, f.ID, adminResponseOf(n.admin.serve(ctx, req)))
		})
		return nil
	}
	return fmt.Errorf("%w of type %d", errMalformed, f.Kind)
}

// takeCommand proposes a command that a peer has encoded. If this node does not lead, it responds with
// rpc.NotApplied, and the peer looks for the leader. Two kinds of commands always get that response:
//
//   - One that this binary does not understand. In the log it would stop every node of this
//     release. A newer leader may take it.
//   - One that was sent in another raft term. It would have no effect (committer.encode).
func (n *Node) takeCommand(w *frames.Writer, f frames.Frame, in incoming) error {
	c, err := fsm.CheckCommand(f.Payload)
	if err != nil {
		n.log.Warn("a peer sent a command that this node does not understand", "peer", in.peer, "err", err)
	}
	if err != nil || c.Term != n.raft.term() {
		rpc.SendResult(w, f.ID, rpc.Result{Verdict: rpc.NotApplied})
		return nil
	}
	return in.sender.Propose(in.connection, func() {
		n.raft.proposer.propose(proposal{command: f.Payload, done: func(r rpc.Result) { rpc.SendResult(w, f.ID, r) }})
	})
}

// sendJSON sends v. It returns an error only if v cannot be encoded: the connection's reader
// notices a broken connection.
func sendJSON(w *frames.Writer, kind frames.Kind, id uint64, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode frame of type %d: %w", kind, err)
	}
	_ = w.Send(kind, id, b)
	return nil
}

// handlePing takes what a ping announces, and returns what it asks for.
func (n *Node) handlePing(from string, request ping) pong {
	var changes []status.LeaderChange
	// Trust an announcement only if this node's raft also takes its sender for the leader.
	if leader, _ := n.raft.leader.get(); request.Leader && leader == request.From {
		n.clock.SetAnnounced(request.Time)
		n.clock.SetAhead(request.Ahead)
		n.ready.setLeaderApplied(request.Applied)
		changes = n.history.setFromLeader(request.From, request.Changes)
	}
	if request.AwaitsClocks {
		n.ready.noteClockWait()
	}
	notReady := n.Ready()
	_, sync := n.health.syncTimes()
	response := pong{
		Wall:      n.cfg.Clock().UnixMilli(),
		Applied:   n.state.Applied(),
		Logged:    n.raft.LastIndex(),
		HTTPAddr:  n.cfg.HTTPAddr,
		Settings:  n.settings,
		Ready:     notReady == nil,
		Level:     fsm.FeatureLevel,
		Unique:    n.cfg.Unique,
		Vetting:   n.vetting.Load(),
		Role:      n.raft.State().String(),
		TLS:       n.cfg.Certificates.Mode(),
		File:      n.cfg.Certificates.Digest(),
		Fitness:   n.health.fitness(),
		Sync:      sync.Milliseconds(),
		Changes:   changes,
		Condition: n.condition(),
	}
	response.CutOffFrom, _ = n.elections.cutOffFrom()
	if notReady != nil {
		response.Reason = notReady.Error()
	}
	if request.Gateways {
		response.Gateways = n.gateways.list(time.Now())
	}
	if request.Uses != nil {
		response.Uses = new(n.uses.merge(*request.Uses))
	}
	if request.Candidacy != nil {
		response.PreVote = n.elections.step(election.Asked{From: from, Candidacy: *request.Candidacy}).preVote
	}
	return response
}
