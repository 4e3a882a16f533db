package raftfix

import (
	"errors"
	"io"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
)

// This file corrects raft's elections. Methods of Transport handle the requests that this node sends.
// Methods of filter handle those that it receives. Their false is not a refused vote: see filter.

// maxPool is how many idle connections to a peer raft's own transport keeps.
const maxPool = 3

var (
	errNoTerm   = errors.New("the term cannot be written to disk")
	errHeldBack = errors.New("this node leaves the election to the others")
)

// ownVoteTime is how long a candidate's raft is given to vote for itself. It needs microseconds.
const ownVoteTime = time.Millisecond

// RequestVote asks for a vote. It first writes this node's term to disk, in case that is still
// waiting to be written together with the vote (terms.go).
//
// Raft starts some requests, each on a goroutine, just before it votes for itself. One that ran at
// once would commit the term alone, and the election would take three commits instead of two. So it
// lets the vote go first. If the vote is late, that costs only the extra commit.
func (t *Transport) RequestVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.node.Terms.heldTerm.Load() != 0 {
		time.Sleep(ownVoteTime)
	}
	if !t.filter.flush() {
		return errNoTerm
	}
	startedAt := time.Now()
	err := retryBroken(func() error { return t.Carrier.RequestVote(id, addr, req, resp) })
	if err == nil && resp.Granted && t.node.Granted != nil {
		t.node.Granted(id, time.Since(startedAt))
	}
	return err
}

// RequestPreVote asks whether a vote would be granted, if this node may stand for election.
//
// It ignores a granted pre-vote if this node has meanwhile granted its own to another. Otherwise
// both would stand in the same term, and the next election would come 400 to 800 ms later:
//
//	400 ms  raft's own timeout happens to end on n3, which asks n2 for a pre-vote
//	401 ms  n2 finds the leader silent too, gets the pre-vote of n3, and stands (Stand)
//	402 ms  n3 gets the pre-vote of n2
func (t *Transport) RequestPreVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if !t.node.Candidate.MayStand() {
		return errHeldBack
	}
	err := retryBroken(func() error { return t.Carrier.RequestPreVote(id, addr, req, resp) })
	if err == nil && resp.Granted && !t.node.Candidate.MayStand() {
		resp.Granted = false
	}
	return err
}

func (t *Transport) TimeoutNow(id raft.ServerID, addr raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return retryBroken(func() error { return t.Carrier.TimeoutNow(id, addr, req, resp) })
}

// retryBroken repeats a request that failed on a closed connection. After a restart of the peer,
// all idle connections to it are dead, and raft's getConn does not check them. Raft itself would
// ask again only after another election timeout. The peer may get a request twice.
func retryBroken(send func() error) error {
	err := send()
	for tries := 0; tries < maxPool && isBroken(err); tries++ {
		err = send()
	}
	return err
}

func isBroken(err error) bool {
	broken := []error{io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, syscall.EPIPE, syscall.ECONNRESET}
	return slices.ContainsFunc(broken, func(target error) bool { return errors.Is(err, target) })
}

// voterAlias returns the id under which a candidate's request is passed to raft. A voter in raft's
// latest configuration keeps its own id. Any other candidate borrows the id of a voter.
//
// Raft refuses a candidate that is not a voter in its configuration (hashicorp/raft#526). But
// this configuration may be outdated (Ongaro's dissertation, 4.1):
//
//	n1, the leader, and n2 are the voters. n1 makes n3 a voter
//	n1 and n3 store that, and n1 is lost before n2 has it
//	n3 needs the vote of n2, to which it is no voter. n2 cannot win, as its log is shorter
//
// Raft uses the id for this check only. A removed node cannot use an alias, because the peers
// refuse its connections.
func (f *filter) voterAlias(candidate []byte) []byte {
	r := f.node.Raft()
	if r == nil || isVoter(r, raft.ServerID(candidate)) {
		return candidate
	}
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			return []byte(s.ID)
		}
	}
	return candidate
}

func isVoter(r *raft.Raft, id raft.ServerID) bool {
	return slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s raft.Server) bool { return s.ID == id && s.Suffrage == raft.Voter })
}

// forgetLeader runs before raft responds to a pre-vote. If this node is a candidate and still has a
// leader, it makes raft forget that leader.
//
// A candidate can have a leader. Suppose n2 was told to take over, but n1 wins the election in
// the same term. Then n2 accepts the messages of n1, but stays a candidate (appendEntries). The
// same is true after a snapshot (installSnapshot). Only followers notice that a leader is silent.
// So if n1 were lost, n2 would refuse its vote to n3 forever, because it has a leader.
func (f *filter) forgetLeader() bool {
	r := f.node.Raft()
	if r == nil || r.State() != raft.Candidate {
		return true
	}
	if leader, _ := r.LeaderWithID(); leader == "" {
		return true
	}
	return f.heartbeatFromNobody(r.CurrentTerm())
}

// standTimeout is how long raft may take to read the message that begins an election.
const standTimeout = 50 * time.Millisecond

// Stand makes raft stand for election at once, if this node is a voter and term is still its
// term. The node calls it when it has found the leader dead (package election). Raft stands
// before its own timeout only after TimeoutNow, the message that transfers leadership.
//
// TimeoutNow names no term. If raft read it late, it would depose the next leader. So the filter
// waits until raft has handled all earlier messages, checks the term, and then offers TimeoutNow
// for 50 ms. It holds back the messages of peers meanwhile. If the filter is busy for 50 ms, Stand
// does nothing.
func (t *Transport) Stand(term uint64) {
	select {
	case t.filter.standRequests <- term:
	case <-time.After(standTimeout):
	case <-t.filter.closed:
	}
}

// stand does the work of Stand on the filter's goroutine.
func (f *filter) stand(term uint64) bool {
	if !f.heartbeatFromNobody(0) { // wait until raft has handled all earlier messages
		return false
	}
	r := f.node.Raft()
	// Raft ignores TimeoutNow while it is a candidate, so a heartbeat makes it a follower first. That
	// does not end a candidacy that an earlier TimeoutNow began: its election goes on, and stand returns.
	if r.State() == raft.Candidate && r.CurrentTerm() == term && !f.heartbeatFromNobody(term) {
		return false
	}
	if r.State() != raft.Follower || r.CurrentTerm() != term || !isVoter(r, f.node.ID) {
		return true
	}
	timeoutNow := raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: fromNobody}, RespChan: make(chan raft.RPCResponse, 1)}
	select {
	case f.passed <- timeoutNow:
	case <-time.After(standTimeout):
	case <-f.closed:
		return false
	}
	return true
}

// fromNobody is the header of a message without a sender. Raft then follows no leader.
var fromNobody = raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}

// heartbeatFromNobody sends raft a heartbeat that names no leader, and waits for the response. Raft
// has then handled all earlier messages. A heartbeat of term 0 has no other effect. One of raft's
// current term also makes it forget its leader, and ends a candidacy that raft began by itself.
func (f *filter) heartbeatFromNobody(term uint64) bool {
	_, open := f.ask(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: fromNobody, Term: term}})
	return open
}

// vote lets raft respond to a peer's request for this node's vote, but sends the response only when the
// vote is on disk.
//
// After setAsked(true), a new term stays in memory, to be written together with the vote (terms.go).
// An earlier message may bring a new term and entries, and that term must be on disk before them.
// So vote first waits until raft has handled all earlier messages.
func (f *filter) vote(rpc raft.RPC) bool {
	if !f.heartbeatFromNobody(0) {
		return false
	}
	f.node.Terms.setAsked(true)
	response, open := f.ask(rpc)
	f.node.Terms.setAsked(false)
	if !open || !f.flush() {
		return false
	}
	rpc.RespChan <- response
	return true
}

// flush writes this node's term and vote to disk. If it returns false, they cannot be written:
// then raft must get nothing more, and send no response.
func (f *filter) flush() bool {
	err := f.node.Terms.Flush()
	if err != nil {
		f.node.Fail(err)
	}
	return err == nil
}
