package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/onced/onced/tools/internal/rawhttp"
	"github.com/onced/onced/tools/internal/wait"
)

// demo is what the terminal and the browser show: the state of three nodes, what happened to them,
// and the orders of customers who pay through onced beside those who pay without it.
type demo struct {
	stage *stage // the processes

	mu      sync.Mutex // guards all that follows
	nodes   []*node
	term    uint64 // of the last leader that was shown
	events  []*event
	with    row    // the orders through onced
	without row    // the orders that go directly to the payment service
	crash   *crash // the service's last crash, or nil
}

// node is a node of the cluster. Its fields are guarded by demo.mu.
type node struct {
	id, addr string
	state    nodeState
	view     leadership // its last response
}

type nodeState string

const (
	running  nodeState = "running"
	killed   nodeState = "killed"
	paused   nodeState = "paused"
	starting nodeState = "starting"
)

// leadership is the response of GET /v1/cluster/leader.
type leadership struct {
	Leader  string
	Term    uint64
	Changes []struct { // the latest first
		Leader string
		Term   uint64
		At     time.Time
	}
}

// event is a line below the table, and a mark in the chart.
type event struct {
	at      time.Time
	kind    string // lost (a node), leader, back (a node), crash (the service), or failed (a start)
	text    string // its line
	mark    string // its label in the chart
	refused int    // requests through onced that failed while this was the latest event

	// For kind lost.
	headline string
	noQuorum bool // too few nodes were left to elect a leader

	// For kind leader.
	precedingLoss *event // the last loss of a node before the election
	waited        int    // the orders that had no response at the election

	crash *crash // for kind crash
}

const maxEvents = 100

func newDemo(s *stage) *demo {
	d := &demo{stage: s, with: newRow("with onced"), without: newRow("without")}
	for i := range 3 {
		d.nodes = append(d.nodes, &node{id: fmt.Sprint("n", i+1), addr: s.addr(nodePorts + i + 1), state: running})
	}
	return d
}

// watchInterval is how often each node is asked who leads.
const watchInterval = 10 * time.Millisecond

// watch asks one node who leads, until ctx ends.
func (d *demo) watch(ctx context.Context, n *node) {
	c := rawhttp.New([]string{n.addr}, 0, time.Second)
	defer c.HangUp()
	for ctx.Err() == nil {
		a, err := c.Exchange(ctx, []byte("GET /v1/cluster/leader HTTP/1.1\r\nHost: "+n.addr+"\r\n\r\n"))
		var view leadership
		if err == nil {
			err = json.Unmarshal(a.Body, &view)
		}
		d.update(n, view, err)
		_ = wait.For(ctx, watchInterval)
	}
}

// update takes a node's response, or the error instead of it. It notes an event if the node has ended
// or is back, and one for each new leader.
func (d *demo) update(n *node, view leadership, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case errors.Is(err, syscall.ECONNREFUSED) && n.state == running:
		n.state = killed
		d.noteLocked(&event{at: time.Now(), kind: "lost", text: n.id + " has ended", headline: n.id + " has ended", mark: n.id + " ended"})
	case err == nil && n.state == starting && view.Leader != "":
		n.state = running
		d.noteLocked(&event{at: time.Now(), kind: "back", text: n.id + " is back", mark: n.id + " back"})
	}
	if err != nil {
		return
	}
	n.view = view
	for _, change := range slices.Backward(view.Changes) {
		if change.Leader == "" || change.Term <= d.term {
			continue
		}
		if d.term > 0 { // the first leader is no event
			e := &event{at: change.At, kind: "leader", text: change.Leader + " leads", mark: change.Leader + " leads"}
			e.precedingLoss, e.waited = d.lastLossLocked(), d.with.waitingAt(change.At)
			d.noteLocked(e)
		}
		d.term = change.Term
	}
}

func (d *demo) countLocked(state nodeState) (count int) {
	for _, n := range d.nodes {
		if n.state == state {
			count++
		}
	}
	return count
}

func (d *demo) hasQuorumLocked() bool { return d.countLocked(running) > len(d.nodes)/2 }

// noteLocked adds an event. Events are kept in order of time, the latest maxEvents of them.
func (d *demo) noteLocked(e *event) {
	e.noQuorum = !d.hasQuorumLocked()
	d.events = append(d.events, e)
	slices.SortStableFunc(d.events, func(a, b *event) int { return a.at.Compare(b.at) })
	if len(d.events) > maxEvents {
		d.events = d.events[1:]
	}
}

// lastLossLocked returns the last loss of a node, or nil.
func (d *demo) lastLossLocked() *event {
	for _, e := range slices.Backward(d.events) {
		if e.kind == "lost" {
			return e
		}
	}
	return nil
}

// leaderLocked returns the leader that runs, or nil. A node that hangs still believes its last
// term, so the latest term counts.
func (d *demo) leaderLocked() *node {
	var latest leadership
	for _, n := range d.nodes {
		if n.state == running && n.view.Term >= latest.Term && n.view.Leader != "" {
			latest = n.view
		}
	}
	for _, n := range d.nodes {
		if n.id == latest.Leader && n.state == running {
			return n
		}
	}
	return nil
}

// do runs the action of a key or a button.
func (d *demo) do(action string) error {
	switch action {
	case "kill":
		return d.signalLeader(syscall.SIGKILL, killed)
	case "pause":
		return d.signalLeader(syscall.SIGSTOP, paused)
	case "service":
		return d.crashService()
	case "restart":
		return d.restart()
	}
	return fmt.Errorf("there is no action %q", action)
}

// signalLeader kills or pauses the leader, and notes the event.
func (d *demo) signalLeader(signal syscall.Signal, state nodeState) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	leader := d.leaderLocked()
	if leader == nil {
		return errors.New("there is no leader")
	}
	e := &event{at: time.Now(), kind: "lost", text: fmt.Sprintf("%s, the leader, was %s", leader.id, state), headline: fmt.Sprintf("%s was %s", leader.id, state), mark: fmt.Sprint(leader.id, " ", state)}
	if err := d.stage.signal(leader.id, signal); err != nil {
		return fmt.Errorf("signal %s: %w", leader.id, err)
	}
	leader.state = state
	d.noteLocked(e)
	return nil
}

// restart resumes the nodes that are paused, and starts those that were killed.
func (d *demo) restart() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	anyKilled := false
	for _, n := range d.nodes {
		switch n.state {
		case paused:
			if err := d.stage.signal(n.id, syscall.SIGCONT); err != nil {
				return fmt.Errorf("resume %s: %w", n.id, err)
			}
			n.state = starting
		case killed:
			n.state, anyKilled = starting, true
		}
	}
	if anyKilled {
		go func() {
			if err := d.stage.up(context.Background()); err != nil { // it ends with the stage at the latest
				d.mu.Lock()
				defer d.mu.Unlock()
				d.noteLocked(&event{at: time.Now(), kind: "failed", text: err.Error()})
				for _, n := range d.nodes {
					if n.state == starting {
						n.state = killed
					}
				}
			}
		}()
	}
	return nil
}
