package cluster

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

func (n *Node) condition() status.Condition {
	c := status.Condition{
		Version: n.cfg.Version, DiskFree: n.quota.diskFree.Load(), NewKeys: n.met.newKeys.Load(), Replays: n.met.replays.Load(),
		StoreBytes: n.quota.storeBytes.Load(), StoreLimit: n.cfg.MaxStore, StoreDamaged: n.state.FoundDamage(), LastBackup: status.Stamp(n.lastBackup.Load()),
		Overloaded: n.newKeys.Overloaded(),
	}
	if meta := n.state.Meta(); meta.ListsBlocked() {
		c.Blocked = new(meta.Blocked)
	}
	return c
}

// Status asks every node for its state, and for the gateways that have reported to it.
func (n *Node) Status(ctx context.Context) (status.Cluster, error) {
	if err := n.ready.checkRemoved(); err != nil {
		return status.Cluster{}, err
	}
	meta := n.state.Meta()
	s := status.Cluster{
		ClusterID: status.FormatID(meta.ClusterId), Nodes: []status.Node{}, ClusterTime: status.Stamp(n.Now()), FeatureLevel: meta.FeatureLevel,
		Node: n.cfg.NodeID, Version: n.cfg.Version, Records: status.RecordsOf(meta), Unique: n.uniqueStatus(meta),
		Gateways: []status.Gateway{}, TimeAhead: n.clock.AheadOfClocks().Milliseconds(),
	}
	if !n.raft.running.Load() {
		return s, nil
	}
	leadership := n.Leadership()
	s.Leader, s.Term = leadership.Leader, leadership.Term
	servers := n.raft.servers()
	s.Nodes = make([]status.Node, len(servers))
	responses := make([]pong, len(servers))
	request := ping{Gateways: true}
	hasExpiringSecret := func(t *fsm.Token) bool { return len(t.Secrets) > 1 || t.ExpiresAt != 0 } // a rotated token has two
	if slices.ContainsFunc(n.state.Tokens(), hasExpiringSecret) {
		request.Uses = new(n.uses.known()) // for EndingTokens: all nodes exchange when secrets were last used
	}
	var asking sync.WaitGroup
	for i, srv := range servers {
		asking.Go(func() { s.Nodes[i], responses[i] = n.nodeStatus(ctx, srv, request) })
	}
	asking.Wait()
	var gateways [][]reportedGateway
	var claimedAt uint64 // a deposed leader may not know it yet: of two claims, that with more applied entries counts
	for i, response := range responses {
		gateways = append(gateways, response.Gateways)
		if id := s.Nodes[i].ID; s.Leader == "" && id != s.Node && response.Role == raft.Leader.String() && response.Applied >= claimedAt {
			s.ClaimedLeader, claimedAt = id, response.Applied
		}
	}
	s.Gateways, s.EndingTokens = latestReports(gateways), endingSecrets(n.Tokens(), n.uses.known(), n.Now())
	for i, g := range s.Gateways {
		if len(g.Authorities) > 0 { // the CAs that it trusts; gateways without TLS report none
			s.Gateways[i].Missing = n.cfg.Certificates.UntrustedAuthority(g.Authorities) // a CA that it lacks
		}
	}
	return s, nil
}

// nodeStatus pings one node, which may be this one. It also returns the node's response.
func (n *Node) nodeStatus(ctx context.Context, srv raft.Server, request ping) (status.Node, pong) {
	s := status.Node{ID: string(srv.ID), RaftAddr: string(srv.Address), Voter: srv.Suffrage == raft.Voter, TLS: "unknown"}
	var response pong
	asked := time.Now()
	last := contact{at: asked}
	if s.ID == n.cfg.NodeID {
		response = n.handlePing(s.ID, ping{Gateways: true})
	} else {
		var err error
		response, err = n.pinger.ping(ctx, s.ID, request)
		last = n.pinger.contact(s.ID)
		if err != nil {
			response = pong{HTTPAddr: last.httpAddr, TLS: s.TLS}
		}
		if response.Uses != nil {
			n.uses.merge(*response.Uses)
		}
	}
	if n.clock.IsAnnounced() && response.Wall != 0 { // both cluster time and the peer's wall clock are known
		// The peer read its clock about half a round trip ago.
		s.ClockAhead = new(response.Wall + time.Since(asked).Milliseconds()/2 - n.Now() + n.clock.AheadOfClocks().Milliseconds())
	}
	if !last.at.IsZero() {
		s.LastContact = new(status.Stamp(last.at.UnixMilli()))
	}
	s.HTTPAddr, s.AppliedIndex, s.SettingsDigest, s.Healthy, s.Reason = response.HTTPAddr, response.Applied, response.Settings, response.Ready, response.Reason
	if n.UniqueFields().Shared() && s.SettingsDigest == n.cfg.settingsDigest(response.Unique) {
		s.SettingsDigest = n.settings // the nodes differ at most in --unique, and all enforce the fields of any node's flag
	}
	s.TLS, s.ClusterFile, s.Condition = cmp.Or(response.TLS, "off"), response.File, response.Condition
	return s, response
}

// settingsDigest returns the digest of a node with these settings, and with unique as its --unique.
func (cfg Config) settingsDigest(unique []string) string {
	text := ""
	if cfg.Settings != nil {
		text = cfg.Settings(unique)
	}
	return protocol.HashHex(text, 4)
}

// Leadership returns the leader that this node knows, and the last changes of leader.
func (n *Node) Leadership() status.Leadership {
	l := status.Leadership{Node: n.cfg.NodeID, Changes: n.history.get()}
	if !n.raft.running.Load() {
		return l
	}
	l.Term = n.raft.term()
	if n.elections.leaderless() {
		l.Changes = n.history.underWay(l.Term) // also lists the election that is going on
	} else {
		_, id := n.raft.LeaderWithID()
		l.Leader = string(id)
	}
	return l
}
