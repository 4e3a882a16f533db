package raftfix

import (
	"io"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/peer"
)

// WithIDs puts the node's id into each address that raft gives to c (peer.RaftTarget). Raft counts
// responses by id, but tells nodes apart by address in two places, and an address does not identify a node.
//
// Its transport keeps idle connections by address, and a connection outlives an address:
//
//	n5 has moved from A to B. The leader dials A, and finds n5 at B, as its --peers say
//	n4 moves to A. The leader sends n4's messages over the idle connections "to A"
//	n5 acknowledges both its own and n4's messages, so the leader and n5 pass for three of five nodes
//
// And a node stores its vote as the candidate's own address (EncodePeer). If n2 and n3 both listen on
// 0.0.0.0:7001, a vote for n3 is also given to n2, whatever its log. Then both lead in one term.
func WithIDs(c Carrier) Carrier { return withIDs{c} }

type withIDs struct{ Carrier }

// EncodePeer returns the sender's name in a message. The receiver only compares, stores and logs it.
func (c withIDs) EncodePeer(id raft.ServerID, addr raft.ServerAddress) []byte {
	return c.Carrier.EncodePeer(id, peer.RaftTarget(id, addr))
}

func (c withIDs) AppendEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	return c.Carrier.AppendEntries(id, peer.RaftTarget(id, addr), req, resp)
}

func (c withIDs) RequestPreVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return c.Carrier.RequestPreVote(id, peer.RaftTarget(id, addr), req, resp)
}

func (c withIDs) RequestVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return c.Carrier.RequestVote(id, peer.RaftTarget(id, addr), req, resp)
}

func (c withIDs) TimeoutNow(id raft.ServerID, addr raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return c.Carrier.TimeoutNow(id, peer.RaftTarget(id, addr), req, resp)
}

func (c withIDs) InstallSnapshot(id raft.ServerID, addr raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	return c.Carrier.InstallSnapshot(id, peer.RaftTarget(id, addr), req, resp, data)
}
