// This file leaves a survivor of the lasting faults (lasting.go) far behind, just before the quorum needs it.
// The clients of a run write too little for that. For example:
//
//	 0 s  n2 is partitioned, and n1 and n3 commit 3,000 entries
//	 6 s  each sync of n2 takes 800 ms from now on (handicap.go)
//	 7 s  n3 is dead, and stays so. The partition of n2 ends
//	15 s  n2 has applied the 3,000 entries. It was allowed 21 s

package simulation

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/onced/onced/fsm"
)

// lagCause is why a survivor falls behind.
type lagCause string

const (
	wasSlow        lagCause = "slow" // it alone has the handicap
	wasDown        lagCause = "down"
	wasPartitioned lagCause = "partitioned"
)

var lagCauses = []lagCause{wasSlow, wasDown, wasPartitioned}

// lag says how a survivor falls behind. The zero value means that none does.
type lag struct {
	cause   lagCause
	entries int  // that the others commit meanwhile
	trimmed bool // the others delete those from their logs, so the survivor needs a snapshot
	// losesSnapshots keeps it behind while it votes and responds to heartbeats, until a leader has had the time to notice
	// the lost nodes (snapshotOutage). Otherwise its snapshot is mostly on its way by then.
	losesSnapshots bool
}

func (g lag) String() string {
	source := "log"
	if g.trimmed {
		source = "snapshot"
	}
	return fmt.Sprintf("%s-%s", g.cause, source)
}

// mostLag is the most entries by which a survivor falls behind.
const mostLag = 4000

const (
	// snapshotOutage outlasts a leader's first messages to a lost node.
	snapshotOutage = responseTimeout + time.Second
	// maxBackoff is Raft's longest pause after messages have failed.
	maxBackoff = 10240 * time.Millisecond
)

// drawLag returns a lag in 30 % of the calls. More would cost much CPU time.
func drawLag(d *dice) lag {
	if !d.happens(0.3) {
		return lag{}
	}
	g := lag{cause: lagCauses[d.below(len(lagCauses))], entries: mostLag - d.below(mostLag/2), trimmed: d.happens(0.5)}
	if g.trimmed {
		g.entries /= 10 // a snapshot takes the same time for any number
		g.losesSnapshots = d.happens(0.7)
	}
	return g
}

// configure makes the nodes keep the entries of the lag in their logs, or not, from their next start.
func (g lag) configure(s *setup) {
	switch {
	case g.trimmed:
		s.snapshotEntries, s.trailingEntries = fewSnapshotEntries, fewTrailingEntries
	case g.entries > 0:
		s.trailingEntries = moreThanARunHas
	}
}

// laggard is a survivor that has fallen behind.
type laggard struct {
	*host
	target   uint64 // the last entry that the others have committed without waiting for it
	comeBack func() // ends its partition, or starts it
	// allowSnapshots ends the loss of its snapshots. It is nil if none are lost.
	allowSnapshots func()
}

// leaveBehind lets a surviving voter fall behind. It returns nil if g is no lag, or if the cluster loses no voter.
func (l *lasting) leaveBehind(g lag) *laggard {
	leader, voters := l.raftChecks.leading(), l.voters()
	at := slices.IndexFunc(l.survivors, func(h *host) bool { return h.name != leader && slices.Contains(voters, h.id) })
	if g.entries == 0 || len(l.lost) == 0 {
		return nil
	}
	l.survivors[0], l.survivors[at] = l.survivors[at], l.survivors[0] // the first has a slow disk, if any has
	h := &laggard{host: l.survivors[0], comeBack: func() {}}
	l.trace.add("%s is %s, and falls behind by up to %d entries", h.name, g.cause, g.entries)
	l.reach("lasting-lag-" + g.String())
	if g.losesSnapshots {
		h.allowSnapshots = l.net.add(&rule{to: h.name, losesSnapshots: true})
	}
	switch g.cause {
	case wasSlow:
		defer l.slowDisks(l.sync, nil, h.host)()
		defer l.net.add(&rule{from: h.name, latency: l.roundTrip / 2}, &rule{to: h.name, latency: l.roundTrip / 2})()
	case wasDown:
		h.kill()
		h.comeBack = func() { l.restart(h.host) }
	case wasPartitioned:
		h.comeBack = l.net.add(&rule{from: h.name, cut: true}, &rule{to: h.name, cut: true})
	}
	defer l.writers.startLoad()() // so that some of the entries have keys
	h.target = l.commitReads(l.named(leader), g.entries)
	return h
}

// commitReads commits count entries at h, one after the other, and returns the index of the last. Each has a
// read, which is the command that takes the least CPU time.
func (w *world) commitReads(h *host, count int) uint64 {
	node := h.up().node
	for range count {
		if _, err := node.Propose(context.Background(), &fsm.Command{Kind: fsm.Kind_READ}); err != nil {
			w.violate("a quorum runs, and a read at %s fails: %v", h.name, err)
			break
		}
	}
	return node.Meta().AppliedIndex
}

// requireCatchUp requires that h applies the entries that it lacks.
func (l *lasting) requireCatchUp(h *laggard) {
	defer l.writers.startLoad()()
	limit := l.catchUpLimit()
	if h.allowSnapshots != nil {
		l.awaitCatchUp(h, snapshotOutage)
		h.allowSnapshots()
		limit += maxBackoff
	}
	lacks, took := l.awaitCatchUp(h, limit)
	if lacks > 0 && !l.violated() {
		l.violate("the quorum needs %s, which still lacks %d entries after %v with one leader", h.name, lacks, limit)
	}
	l.trace.add("%s has had a leader for %.3f s, of at most %.3f s", h.name, took.Seconds(), limit.Seconds())
}

// awaitCatchUp waits until h lacks no entries, or until one survivor has led for limit. The time before that
// does not count, because elections may take long by chance.
func (l *lasting) awaitCatchUp(h *laggard, limit time.Duration) (lacks uint64, took time.Duration) {
	term, since := uint64(0), time.Now()
	l.await("a quorum runs, and no leader stays", l.resumeLimit()+limit, func() bool {
		if current := l.survivingLeadersTerm(); current == 0 || current != term {
			term, since = current, time.Now()
		}
		lacks, took = h.target, time.Since(since)
		if p := h.up(); p != nil {
			lacks -= min(lacks, p.node.Meta().AppliedIndex)
		}
		return lacks == 0 || took > limit || l.violated()
	})
	return lacks, took
}

// survivingLeadersTerm returns the term in which a survivor leads, or 0 if none does.
func (l *lasting) survivingLeadersTerm() (term uint64) {
	for _, h := range l.survivors {
		if p := h.up(); p != nil {
			if now := p.node.Leadership(); now.Leader == h.id {
				term = max(term, now.Term)
			}
		}
	}
	return term
}
