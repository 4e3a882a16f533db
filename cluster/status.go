package cluster

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/onced/onced/cluster/election"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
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
		Node: n.cfg.NodeID, Version: n.cfg.Version, Records: status.RecordsOf(meta), Unique: status.UniqueFieldsOf(meta),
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
	s.TLS, s.ClusterFile, s.Condition = cmp.Or(response.TLS, "off"), response.File, response.Condition
	return s, response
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

// HearGateway takes the report of a gateway. Status returns it on every node. If the gateway is new
// or has changed, and differs from another one, that is logged.
func (n *Node) HearGateway(g status.Gateway) {
	if !n.gateways.record(g, time.Now()) {
		return
	}
	for _, other := range n.gateways.list(time.Now()) {
		if in := g.DifferenceTo(other.Gateway); in != "" {
			n.log.Warn("two gateways of one service have different configurations, so a retry may run again: onced status lists all gateways", "gateway", g.Name, "other", other.Name, "differs_in", in)
			return
		}
	}
}

const (
	// GatewayReports is how often a gateway reports. A node forgets a gateway that has not reported
	// for three times as long.
	GatewayReports = 10 * time.Second
	// maxGateways is how many gateways a node remembers.
	maxGateways = 4096
	// maxProblemsListed is how many problems a node lists for all gateways together, so that they add
	// about 0.5 MB at most to the reply to a ping.
	maxProblemsListed = 512
)

// reportedGateway is a gateway in the response to a ping, and how long ago it reported.
type reportedGateway struct {
	status.Gateway
	Settings string        `json:"settings"` // Gateway.Settings
	Age      time.Duration `json:"age"`
}

// gateways holds the last report of each gateway to this node.
type gateways struct {
	mu      sync.Mutex
	reports map[string]report // by gatewayID
}

type report struct {
	status.Gateway
	at time.Time
}

// gatewayID identifies a gateway. Usually that is its name alone, so that it is not listed twice after its
// --service was corrected. If its token is for one service, the id includes that service, so that
// the token cannot replace another service's report.
func gatewayID(g status.Gateway) string {
	if g.ServiceToken {
		return g.Name + "\x00" + g.Service
	}
	return g.Name
}

// record keeps a report. It returns true if the gateway is new, or has changed.
func (gs *gateways) record(g status.Gateway, now time.Time) (changed bool) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if gs.reports == nil {
		gs.reports = map[string]report{}
	}
	if len(gs.reports) >= maxGateways {
		gs.forgetLocked(now)
	}
	before, known := gs.reports[gatewayID(g)]
	if !known && len(gs.reports) >= maxGateways {
		return false
	}
	g.Problems = status.LimitProblems(g.Problems)
	gs.reports[gatewayID(g)] = report{g, now}
	return before.Settings != g.Settings || before.Service != g.Service || before.Upstream != g.Upstream
}

// forgetLocked forgets the gateways that no longer report.
func (gs *gateways) forgetLocked(now time.Time) {
	maps.DeleteFunc(gs.reports, func(_ string, r report) bool { return now.Sub(r.at) >= 3*GatewayReports })
}

// list returns the gateways that still report.
func (gs *gateways) list(now time.Time) (all []reportedGateway) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.forgetLocked(now)
	left := maxProblemsListed
	for _, id := range slices.Sorted(maps.Keys(gs.reports)) {
		r := gs.reports[id]
		r.Problems = r.Problems[:min(len(r.Problems), left)]
		left -= len(r.Problems)
		all = append(all, reportedGateway{r.Gateway, r.Settings, now.Sub(r.at)})
	}
	return all
}

// latestReports merges what several nodes have heard, sorted by name. If a gateway has reported to
// more than one of them, its last report counts.
func latestReports(byNode [][]reportedGateway) []status.Gateway {
	latest := map[string]reportedGateway{}
	for _, g := range slices.Concat(byNode...) {
		if before, known := latest[gatewayID(g.Gateway)]; !known || g.Age < before.Age {
			latest[gatewayID(g.Gateway)] = g
		}
	}
	all := []status.Gateway{}
	for _, id := range slices.Sorted(maps.Keys(latest)) {
		g := latest[id]
		g.Gateway.Settings = g.Settings
		all = append(all, g.Gateway)
	}
	status.MarkDifferences(all)
	return all
}

const maxLeaderChanges = 10

// leaderHistory remembers the last changes of leader, for operators. It is in memory only. Each
// leader adds itself, and sends the history to the others with its pings. So all nodes have the
// same one. A leader that has heard no leader since its own start gets the earlier changes from a follower.
//
//	21:49:46.000  n1, the leader, is killed; n2 and n3 note the time
//	21:49:46.031  n3 leads, adds "n3, after n1 was lost at 46.000", and sends that to n2
//	21:49:58      n1 starts again with no history, and gets that of n3
type leaderHistory struct {
	cfg Config

	mu         sync.Mutex
	changes    []status.LeaderChange // the latest first
	lastLeader string                // the last leader that this node heard, or was
	lostAt     time.Time             // when lastLeader was lost; zero while it still leads
	// announcedAt is when this node last sent or received a leader's announcement.
	// silence is the last long gap between two announcements since the latest change.
	announcedAt time.Time
	silence     struct{ from, to time.Time }
}

// longSilence is more than a slow ping explains: the leader or this node was paused or partitioned.
func (h *leaderHistory) longSilence() time.Duration {
	return pingTimeout + TimeoutsOf(h.cfg.Profile).Heartbeat
}

func (h *leaderHistory) noteAnnouncementLocked() {
	now := time.Now()
	if now.Sub(h.announcedAt) >= h.longSilence() {
		h.silence.from, h.silence.to = h.announcedAt, now
	}
	h.announcedAt = now
}

// announce returns the changes for this leader's pings.
func (h *leaderHistory) announce() []status.LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lastLeader == h.cfg.NodeID && h.lostAt.IsZero() { // otherwise noteElected is yet to come
		h.noteAnnouncementLocked()
	}
	return slices.Clone(h.changes)
}

func (h *leaderHistory) get() []status.LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]status.LeaderChange{}, h.changes...)
}

// setFromLeader takes the history from a leader. If this node knows what came before, it returns the whole history.
func (h *leaderHistory) setFromLeader(leader string, changes []status.LeaderChange) (whole []status.LeaderChange) {
	if len(changes) == 0 { // the leader has yet to add itself
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	known := h.changes
	if oldest := changes[len(changes)-1]; len(known) > 0 && known[0].Term < oldest.Term {
		known = h.withChangeLocked(oldest, h.cfg.Clock())
	}
	if whole = withEarlier(changes, known); whole != nil {
		changes = whole
	}
	h.noteAnnouncementLocked()
	if len(h.changes) == 0 || h.changes[0].Term != changes[0].Term {
		h.silence.from = time.Time{} // that change explains it
	}
	h.changes, h.lastLeader, h.lostAt = changes, leader, time.Time{}
	return whole
}

// addEarlier takes what a follower's setFromLeader has returned.
func (h *leaderHistory) addEarlier(known []status.LeaderChange) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if whole := withEarlier(h.changes, known); whole != nil {
		h.changes = whole
	}
}

// withEarlier continues changes from known, if their oldest has no previous leader and known has one for it. Otherwise it returns nil.
func withEarlier(changes, known []status.LeaderChange) []status.LeaderChange {
	oldest := len(changes) - 1
	if oldest < 0 || changes[oldest].Previous != "" {
		return nil
	}
	i := slices.IndexFunc(known, func(c status.LeaderChange) bool { return c.Term == changes[oldest].Term && c.Previous != "" })
	if i < 0 {
		return nil
	}
	whole := slices.Concat(changes[:oldest], known[i:])
	return whole[:min(len(whole), maxLeaderChanges)]
}

// outageStartLocked returns lostAt, or the start of a long silence that came just before it. A paused node
// notices the loss only when it resumes, and the old leader may even announce itself once more:
//
//	0.00 s  n1, the leader, and n2 are paused
//	6.00 s  both resume, and n2 receives a ping of n1
//	6.01 s  n1 steps down, and n2 is elected. The outage began at 0.00 s
func (h *leaderHistory) outageStartLocked() time.Time {
	switch {
	case !h.announcedAt.IsZero() && h.lostAt.Sub(h.announcedAt) >= h.longSilence():
		return h.announcedAt
	case !h.silence.from.IsZero() && h.lostAt.Sub(h.silence.to) < h.longSilence():
		return h.silence.from
	}
	return h.lostAt
}

// withChangeLocked returns a copy of the history with c as its latest change. It fills in
// c.Previous and c.Lost. now is the time by the node's wall clock.
func (h *leaderHistory) withChangeLocked(c status.LeaderChange, now time.Time) []status.LeaderChange {
	c.Previous = h.lastLeader
	if c.Lost = 0; !h.lostAt.IsZero() {
		c.Lost = status.Stamp(now.Add(-time.Since(h.outageStartLocked())).UnixMilli()) // that is by time.Now, not cfg.Clock
	}
	return append([]status.LeaderChange{c}, h.changes[:min(len(h.changes), maxLeaderChanges-1)]...)
}

// noteElected adds this node, which has just begun to accept commands.
func (h *leaderHistory) noteElected(term uint64) {
	now := h.cfg.Clock()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changes = h.withChangeLocked(status.LeaderChange{Leader: h.cfg.NodeID, Term: term, At: status.Stamp(now.UnixMilli())}, now)
	h.lastLeader, h.lostAt = h.cfg.NodeID, time.Time{}
	h.announcedAt, h.silence.from = time.Now(), time.Time{}
}

// noteLost sets lostAt, once for each lost leader. elections.step calls it while no living leader is known.
// v.Leader is the leader that raft still knows, if any, and v.Heard when a leader was last heard.
// dead says which leader this node last found dead, and when. It may be left from an earlier failure.
// A leader that transfers leadership is not lost: no case of the switch applies, and lostAt stays zero.
func (h *leaderHistory) noteLost(v election.View, dead election.Probe) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lastLeader == h.cfg.NodeID && v.Leader != "" && v.Leader != h.lastLeader {
		// v.Leader took over from this node, but was lost before a ping of it could update lastLeader.
		h.lastLeader, h.lostAt = v.Leader, time.Time{}
	}
	// dead counts only if no leader was heard since, and if it is about this term or about lastLeader.
	foundDead := v.Heard.Before(dead.At) && (dead.Term == v.Term || dead.Leader == h.lastLeader)
	switch {
	case !h.lostAt.IsZero(): // already noted
	case foundDead:
		h.lastLeader, h.lostAt = dead.Leader, dead.At // they differ if it died before its first ping
	case h.lastLeader == h.cfg.NodeID: // this node led, and has just lost its majority
		h.lostAt = time.Now()
	case time.Since(v.Heard) >= TimeoutsOf(h.cfg.Profile).Heartbeat: // the leader has fallen silent
		h.lostAt = v.Heard
	}
}

// underWay returns the changes while there is no leader. The first one is the election of this term.
func (h *leaderHistory) underWay(term uint64) []status.LeaderChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.withChangeLocked(status.LeaderChange{Term: term}, h.cfg.Clock())
}
