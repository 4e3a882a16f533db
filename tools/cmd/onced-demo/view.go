package main

import (
	"fmt"
	"time"
)

// updateInterval is how often terminal and browser are updated.
const updateInterval = 40 * time.Millisecond

// view is everything that the demo shows, at one moment. The terminal draws it, and the browser gets
// it as JSON. Times are in Unix milliseconds.
type view struct {
	Now       int64       `json:"now"`
	BarLength int64       `json:"bar_length"`
	Leader    string      `json:"leader"`
	Term      uint64      `json:"term"`
	Nodes     []nodeView  `json:"nodes"`
	Rows      []rowView   `json:"rows"`
	Events    []eventView `json:"events"` // the latest last
	Headline  string      `json:"headline"`
	Detail    string      `json:"detail"`
	MayCrash  bool        `json:"may_crash"` // the service can be killed now
	UI        string      `json:"ui"`        // the operators' page of the leader
}

type nodeView struct {
	ID   string `json:"id"`
	Role string `json:"role"` // leader, follower, or a nodeState
}

// rowView counts the orders of half the customers. There are two rows: orders that go through
// onced, and orders that go to the shop without it.
type rowView struct {
	Name    string  `json:"name"`
	Orders  int     `json:"orders"`
	Again   int     `json:"again"`   // orders that the customer sent a second time
	Twice   int     `json:"twice"`   // those that were charged twice
	Longest float64 `json:"longest"` // the longest wait for a response, in seconds
	Bars    []bar   `json:"bars"`    // orders in each half second
}

type eventView struct {
	At   int64  `json:"at"`
	Kind string `json:"kind"`
	Mark string `json:"mark"` // in the chart
	Text string `json:"text"`
}

func (d *demo) view() view {
	d.mu.Lock()
	defer d.mu.Unlock()
	v := view{Now: time.Now().UnixMilli(), BarLength: barLength.Milliseconds(), Term: d.term, Events: []eventView{}}
	leader := d.leaderLocked()
	if leader != nil {
		v.Leader, v.UI = leader.id, "http://"+leader.addr+"/ui/"
	}
	v.MayCrash = d.mayCrashLocked()
	for _, n := range d.nodes {
		role := string(n.state)
		switch {
		case n == leader:
			role = "leader"
		case n.state == running:
			role = "follower"
		}
		v.Nodes = append(v.Nodes, nodeView{n.id, role})
	}
	for _, r := range []*row{&d.with, &d.without} {
		v.Rows = append(v.Rows, rowView{r.name, r.completed, r.again, r.twice, r.longestWait().Seconds(), append([]bar{}, r.bars...)})
	}
	for _, e := range d.events {
		v.Events = append(v.Events, eventView{e.at.UnixMilli(), e.kind, e.mark, e.String()})
	}
	v.Headline, v.Detail = d.headlineLocked(leader)
	return v
}

// String returns the line that is shown for an event (demo.go).
func (e *event) String() string {
	if e.crash != nil {
		headline, _ := e.crash.headline()
		return headline
	}
	if e.kind != "leader" {
		return e.text
	}
	return e.text + ". " + e.effect()
}

// effect says what customers noticed of the election e, such as "3 orders waited, none failed".
func (e *event) effect() string {
	waited, failed := "No order", "none failed"
	switch {
	case e.waited == 1:
		waited = "1 order"
	case e.waited > 1:
		waited = fmt.Sprint(e.waited, " orders")
	}
	refused := e.refused        // requests that failed from this election until the next event
	if e.precedingLoss != nil { // add those between the loss of the old leader and this election
		refused += e.precedingLoss.refused
	}
	if refused > 0 {
		failed = fmt.Sprintf("%d refused and sent again", refused)
	}
	return waited + " waited, " + failed
}

const noQuorumHeadline = "Two nodes are gone. New orders wait."

// restartNodes is the detail that points to the restart button. The terminal names its key instead.
const restartNodes = "Restart the nodes."

// headlineLocked describes the last failover or crash in two sentences. leader is nil if there is none.
func (d *demo) headlineLocked(leader *node) (headline, detail string) {
	loss := d.lastLossLocked() // when a node was last killed or paused; nil if none was
	var election *event        // of the leader after that loss
	for _, e := range d.events {
		if e.kind == "leader" && e.precedingLoss == loss {
			election = e
		}
	}
	var justCrashed *crash // set if the latest event is a crash of the service
	if len(d.events) > 0 {
		justCrashed = d.events[len(d.events)-1].crash
	}
	switch {
	case leader != nil && justCrashed != nil:
		return justCrashed.headline()
	case loss == nil:
		return "Kill the leader, or the service. Nobody is charged twice.", "Press a red button, and watch."
	case election != nil && leader != nil && loss.noQuorum:
		return fmt.Sprintf("A majority is back. %s leads.", leader.id), election.effect() + "."
	case election != nil && leader != nil:
		return fmt.Sprintf("%s. %s took over in %.2f s.", loss.headline, leader.id, election.at.Sub(loss.at).Seconds()), election.effect() + "."
	case leader != nil:
		return fmt.Sprintf("%s. %s leads.", loss.headline, leader.id), ""
	case d.hasQuorumLocked():
		return loss.headline + ". Another takes over.", "New orders wait for it."
	case d.countLocked(starting) > 0:
		return noQuorumHeadline, "They are starting."
	default:
		return noQuorumHeadline, restartNodes
	}
}
