package election

import (
	"cmp"
	"time"
)

// View is what a node knows at the moment of an event.
type View struct {
	Term    uint64
	Leader  string    // the id of the leader that raft knows, which may be this node, or ""
	Heard   time.Time // when this node last heard a leader, or voted
	Busy    bool      // raft has messages waiting, and one may be a heartbeat
	Log     Position  // the end of the log
	Voters  []string
	Fitness Fitness       // how well this node could lead
	Sync    time.Duration // how long the current or the last sync of the disk has taken
	Peers   []Report      // one for each other voter; needed only from a leader
}

// Position names an entry of the log.
type Position struct {
	Term  uint64 `json:"last_term"`
	Index uint64 `json:"last_index"`
}

// compare orders the ends of logs as voters do: a log that ends in a later term is longer, even if
// it has fewer entries.
func (p Position) compare(q Position) int {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index))
}

// Candidacy is what a candidate for the next term offers. Nodes send it as JSON.
type Candidacy struct {
	Term uint64 `json:"term"` // the current term, not the one that it would stand in
	Position
}

// PreVote is a node's response to a candidate. Nodes send it, so the numbers must stay.
type PreVote int

const (
	// Refused is also the response of a node that cannot be reached.
	Refused PreVote = iota
	// Granted says that the node would vote for the candidate.
	Granted
	// Better says that the node is the better candidate, and will stand itself.
	Better
)

type Event interface{ event() } // what has happened to this node

type (
	// Tick says that time has passed. It is due after Election.Next.
	Tick struct{}
	// Disconnected says that all connections from a peer have ended.
	Disconnected struct{ Peer string }
	// FoundDead says that a Probe has found the leader dead.
	FoundDead Probe
	// Asked is a candidate's request for a pre-vote. The first action that Step returns is Respond.
	Asked struct {
		From string
		Candidacy
	}
	// RaftAsked is like Asked, but for the pre-votes that the raft library collects in its own elections.
	// Here the response is only a veto: after Granted, raft still decides by its own rules.
	RaftAsked struct{ Log Position }
	// Responded is the result of an Ask.
	Responded struct {
		From    string
		Round   int // copied from the Ask, so that a late response to an earlier round is ignored
		PreVote PreVote
	}
	// Pinged is the result of a Ping.
	Pinged struct {
		Leader  string
		Reached bool
	}
	// Transferred says that a Transfer has ended, with or without success.
	Transferred struct{}
)

type Action interface{ action() } // what package cluster must do for this node

type (
	// Probe finds out whether the leader of a term is dead. If it is, FoundDead follows.
	Probe struct {
		Leader string
		Term   uint64
		At     time.Time // the leader is not dead if it was heard after this time
	}
	// Ask asks a voter for its pre-vote. Responded must follow.
	Ask struct {
		To    string
		Round int // counts this candidate's tries to get a quorum (round.go)
		Candidacy
	}
	// Respond gives this node's pre-vote to the candidate, after Asked or RaftAsked.
	Respond struct{ PreVote PreVote }
	// Stand makes raft stand for election, if Term is still its term.
	Stand struct{ Term uint64 }
	// Ping pings the leader over the connection for commands. Pinged must follow.
	Ping struct{ Leader string }
	// Transfer transfers leadership to the best voter. Transferred must follow.
	Transfer struct{}
)

func (Tick) event()         {}
func (Disconnected) event() {}
func (FoundDead) event()    {}
func (Asked) event()        {}
func (RaftAsked) event()    {}
func (Responded) event()    {}
func (Pinged) event()       {}
func (Transferred) event()  {}

func (Probe) action()    {}
func (Ask) action()      {}
func (Respond) action()  {}
func (Stand) action()    {}
func (Ping) action()     {}
func (Transfer) action() {}
