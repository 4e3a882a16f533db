package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/onced/onced/internal/shell"
)

// Form returns once the node belongs to a cluster. On a restart, the data directory names the
// cluster. On the first start, the nodes of the list (--peers) form a new one: see formRound. If a
// node was started with --join, it waits instead until an operator adds it to a running cluster.
//
// Form tries again after every refusal, and logs what the operator must do, at most every 10 s.
// It fails only if ctx ends, or if the data directory cannot be written. ctx must end before the
// transport closes.
func (t *Transport) Form(ctx context.Context) error {
	if t.localState().joining() {
		return t.awaitAdmission(ctx)
	}
	if err := t.formRounds(ctx, false); err != nil { // false: no operator has called Bootstrap
		return fmt.Errorf("form the cluster: %w", err)
	}
	return nil
}

// WhyNotFormed says what the node is waiting for. It returns nil once the node belongs to a
// cluster.
func (t *Transport) WhyNotFormed() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.local.roster.formed() {
		return nil
	}
	return t.whyNotFormed
}

// Outside reports whether only an operator can give this node a cluster: the nodes of the list refuse it,
// or it was started with --join and is not added yet. WhyNotFormed then says what to do.
func (t *Transport) Outside() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.outside && !t.local.roster.formed()
}

// meeting is what one peer of the list said when a formRound asked who it is.
type meeting struct {
	peer  Peer
	hello hello
	err   error // why the response is missing, or is of no use
}

// refusal returns m's error if an operator must act on it. It returns nil if waiting may help.
func (m meeting) refusal() *Refusal {
	if r, ok := errors.AsType[*Refusal](m.err); ok && r.Code != CodeNotReady {
		return r
	}
	return nil
}

// formRounds calls formRound until this node belongs to a cluster.
func (t *Transport) formRounds(ctx context.Context, bootstrap bool) error {
	for t.WhyNotFormed() != nil {
		if err := t.formRound(ctx, bootstrap); err != nil {
			return err
		}
		if t.WhyNotFormed() != nil {
			sleep(ctx, t.cfg.pause())
		}
	}
	return nil
}

// formRound tries once to form a cluster. It asks every other node of the list who it is. Suppose
// n1 gets a response from both n2 and n3. Then it knows id, address and incarnation of all three.
// These are the roster of the new cluster, and their hash is its id. n2 and n3 compute the same, so no election is needed.
//
// Only responses of the same round count, because n2 may have lost its disk since an earlier one.
// bootstrap is true if the operator has called Bootstrap. A node with Config.AwaitBootstrap forms
// a new cluster only then.
func (t *Transport) formRound(ctx context.Context, bootstrap bool) error {
	self := t.localState()
	meetings := t.meetAll(ctx, self)
	if err := ctx.Err(); err != nil {
		return err
	}
	c := conclude(self, meetings)
	switch {
	case len(c.obstacles) > 0:
		t.explain(self, c.obstacles)
		return nil
	case c.isNew && self.awaitsBootstrap && !bootstrap:
		t.setWhyNotFormed(awaitingBootstrap, false) // another node may just have got the command
		t.logLimited(slog.LevelWarn, "held", awaitingBootstrap)
		return nil
	}
	if first, err := t.bind(c.roster, false); err != nil || !first { // false: it forms the cluster, and has not joined
		return err
	}
	content := "it holds no keys, so retries of requests that an earlier cluster completed run again"
	if self.seed != "" { // the checksum of the backup that was restored (seed.go)
		content = "it starts from a backup, so retries of requests that completed after the backup run again"
	}
	t.log.Info("a new cluster is formed: "+content, "cluster", c.roster.Cluster, "members", names(c.roster.list()))
	return nil
}

const awaitingBootstrap = "there is no cluster yet, and every node of the list is empty. To form a new one, run `onced node bootstrap` once. " +
	"If there was one before, its keys are not here: mount its volumes, or restore a backup. " +
	`Nodes that were added later may still have the keys: see "A majority of the disks is lost" in docs/runbook.md`

// Bootstrap makes the nodes of the list form a new cluster, if they wait for that
// (Config.AwaitBootstrap). It returns once this node belongs to a cluster. If ctx ends before,
// the error says what is missing, and Bootstrap must be called again.
func (t *Transport) Bootstrap(ctx context.Context) error {
	if !t.localState().joining() {
		if err := t.formRounds(ctx, true); err != nil && ctx.Err() == nil { // the data directory cannot be written
			return err
		}
	}
	return t.WhyNotFormed()
}

func (t *Transport) meetAll(ctx context.Context, self local) []meeting {
	others := slices.DeleteFunc(slices.Clone(self.list), func(p Peer) bool { return p.ID == self.id })
	meetings := make([]meeting, len(others))
	var asking sync.WaitGroup
	for i, p := range others {
		asking.Go(func() {
			h, err := t.askHello(ctx, node{ID: p.ID, Addr: p.Addr})
			meetings[i] = meeting{p, h, err}
		})
	}
	asking.Wait()
	return meetings
}

// conclusion is the result of a round: a roster, or the obstacles to one.
type conclusion struct {
	roster    roster
	isNew     bool      // no peer has formed it yet
	obstacles []meeting // peers that have not responded, or are in conflict with this node
}

// conclude decides by the responses of one round which cluster this node belongs to:
//
//	responses                                     cluster
//	one conflicts with this node or another     none: the list could end up in two clusters
//	a peer has formed a cluster with this node  that one, even if others have not responded
//	a peer has not responded                     none
//	all have responded, and none has a cluster   a new one
func conclude(self local, meetings []meeting) conclusion {
	nodes := []node{{ID: self.id, Addr: self.addr, Incarnation: self.incarnation}}
	var existing roster
	var obstacles []meeting
	for _, m := range meetings {
		if m.err == nil {
			m.err = cmp.Or(compatible(self, m), sameCluster(self, m, existing))
		}
		if m.err != nil {
			obstacles = append(obstacles, m)
			continue
		}
		if m.hello.formed() {
			existing = m.hello.roster
		}
		nodes = append(nodes, node{ID: m.peer.ID, Addr: m.peer.Addr, Incarnation: m.hello.Incarnation})
	}
	conflict := slices.ContainsFunc(obstacles, func(m meeting) bool { return m.refusal() != nil })
	switch {
	case existing.formed() && !conflict:
		return conclusion{roster: existing}
	case len(obstacles) > 0:
		return conclusion{obstacles: obstacles}
	}
	return conclusion{roster: form(self.seed, nodes), isNew: true}
}

// sameCluster returns an error if the peer of m and an earlier peer have formed different clusters.
func sameCluster(self local, m meeting, earlier roster) error {
	if !m.hello.formed() || !earlier.formed() || m.hello.Cluster == earlier.Cluster {
		return nil
	}
	return ownRefusal(self, CodeOtherCluster, "%s has formed cluster %s and another node of the list cluster %s: stop all nodes, delete the data directories of those that are new, and start them together", m.peer.ID, m.hello.Cluster, earlier.Cluster)
}

func ownRefusal(self local, code Code, format string, args ...any) error {
	return &Refusal{Code: code, Reason: fmt.Sprintf(format, args...), By: self.id}
}

// compatible returns an error if this node cannot be in one cluster with the peer that it met. A peer
// without a cluster reports its --peers (List). One with a cluster reports the roster (Nodes, list).
func compatible(self local, m meeting) error {
	theirs := m.hello
	if !theirs.formed() {
		if theirs.Joining {
			return ownRefusal(self, CodeListDiffers, "%s was started with --join: start it with the same --peers as this node, or this one with --join too", m.peer.ID)
		}
		if d := difference(self.list, theirs.List); d != "" {
			return ownRefusal(self, CodeListDiffers, "%s was started with another list of peers (%s): start all nodes with the same --peers", m.peer.ID, d)
		}
		return checkSeed(self, m)
	}
	me, known := theirs.node(self.id)
	switch {
	case !known:
		return ownRefusal(self, CodeUnknownNode, "%s belongs to cluster %s, which does not know %s: start this node with --join %s, and add it with `onced node add %[3]s %[5]s`"+SeeAddingANode, m.peer.ID, theirs.Cluster, self.id, shell.Quoted(m.peer.Addr), shell.Quoted(self.addr))
	case me.Incarnation != self.incarnation:
		return ownRefusal(self, CodeReplaced, "%s", replaced(self.id, m.peer.Addr).Reason)
	case difference(self.list, theirs.list()) != "":
		return ownRefusal(self, CodeListDiffers, "%s has formed a cluster of another list of peers (%s): start this node with the same --peers", m.peer.ID, difference(self.list, theirs.list()))
	case form(theirs.Seed, theirs.Nodes).Cluster != theirs.Cluster: // form computes the id from the nodes
		return ownRefusal(self, CodeOtherCluster, "the nodes that %s reports do not match the id of its cluster %s: check its data directory", m.peer.ID, theirs.Cluster)
	}
	return checkSeed(self, m)
}

// explain logs why the node cannot form a cluster yet, and keeps the reason for WhyNotFormed.
func (t *Transport) explain(self local, obstacles []meeting) {
	var reasons []string
	refused := false
	for _, m := range obstacles {
		reason := fmt.Sprintf("waiting for %s at %s", m.peer.ID, m.peer.Addr)
		if r := m.refusal(); r != nil {
			reason, refused = self.whyRefused(r), true
		}
		if !slices.Contains(reasons, reason) { // several peers may give the same one
			reasons = append(reasons, reason)
		}
	}
	t.setWhyNotFormed("the cluster is not formed: "+strings.Join(reasons, "; "), refused)
	for _, m := range obstacles {
		if r := m.refusal(); r != nil {
			t.logLimited(slog.LevelError, "form refused by "+m.peer.ID, "the cluster cannot form: "+self.whyRefused(r), "peer", m.peer.ID, "address", m.peer.Addr)
		} else {
			t.logLimited(slog.LevelInfo, "form "+m.peer.ID, "waiting for a peer: the first start needs every node of the list", "peer", m.peer.ID, "address", m.peer.Addr, "error", m.err)
		}
	}
}

func (t *Transport) setWhyNotFormed(reason string, outside bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.whyNotFormed, t.outside = errors.New(reason), outside
}

// whyRefused returns the reason of r for the operator. A node that waits for Bootstrap can be added
// without --join, so it gets other advice.
func (l local) whyRefused(r *Refusal) string {
	switch {
	case l.awaitsBootstrap && r.Code == CodeReplaced:
		return fmt.Sprintf("its cluster knows %s by another data directory: is its volume mounted? If that is lost, run `onced node remove %[1]s` on a running node, and then `onced node add %[1]s %s`"+withoutQuorum, l.id, shell.Quoted(l.addr))
	case l.awaitsBootstrap && r.Code == CodeUnknownNode:
		return fmt.Sprintf("the peers do not know %s. If they are a running cluster, run `onced node add %[1]s %s` on one of them; if not, start all nodes with the same --peers", l.id, shell.Quoted(l.addr))
	}
	return r.Reason
}

// bind stores the roster r, and so gives the node its cluster. joined is true if a running cluster
// has admitted the node. first is true if the node had no cluster before.
func (t *Transport) bind(r roster, joined bool) (first bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.cfg.Dir.bind(r, joined); err != nil || t.local.roster.formed() {
		return false, err
	}
	t.local.roster, t.local.joined = r, joined
	close(t.formed)
	return true, nil
}
