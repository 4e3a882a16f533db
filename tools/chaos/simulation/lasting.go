// This file has the last phase of a run, in which the cluster must serve while its faults last. The other faults end
// within seconds, and so cannot show that a quorum never elects a leader. For example:
//
//	 0 s  each sync of n2 takes 800 ms from now on (handicap.go)
//	 2 s  n1, the leader, is partitioned, and stays so
//	11 s  a create has succeeded at n2 and at n3. From now on every create must succeed (writers.go)
//	23 s  the operator asks to remove n3, which the quorum needs. Creates must go on

package simulation

import (
	"net/http"
	"slices"
	"time"
)

const (
	// defaultRequestTimeout is that of a real node. A create on slow disks needs more than requestTimeout.
	defaultRequestTimeout = 10 * time.Second
	// hangLimit is how long a node's disk may hang before the node exits.
	hangLimit = 10 * time.Second
	// removalTimeout outlasts the leader's work on a removal, which could otherwise succeed when the faults have ended.
	removalTimeout = time.Minute
)

// loss is a way in which a node is lost.
type loss string

const (
	dead        loss = "dead"
	hung        loss = "hung" // its disk hangs, but it responds to its peers until it exits
	partitioned loss = "partitioned"
)

var losses = []loss{dead, hung, partitioned}

// lasting is a cluster that loses the largest minority of its voters: none of one or two, one of three or four,
// and two of five or six.
type lasting struct {
	*lane
	handicap
	lost      []*host
	survivors []*host // in random order, with the non-voters
	writers   *writers
	undo      []func() // each ends a fault
}

// checkLastingFaults runs the phase. The cluster must be healthy, and is so again afterwards.
func (w *world) checkLastingFaults() {
	d, lag := newDice(w.o.Seed, 30), drawLag(newDice(w.o.Seed, 32))
	lag.configure(&w.setup)
	l := w.newLasting(d, drawHandicap(d, len(w.all())-w.largestMinority()), d.happens(0.7))
	if l == nil {
		return
	}
	behind := l.leaveBehind(lag)
	l.slowDown()
	for _, h := range l.lost {
		l.lose(h, losses[d.below(len(losses))])
	}
	if behind != nil {
		behind.comeBack()
	}
	if d.happens(0.15) { // in the middle of an election, if there is one
		l.hold(0, time.Second+6*l.sync)
		l.restartSurvivor()
	}
	if behind != nil {
		l.requireCatchUp(behind)
	}
	l.requireService(hangLimit + 2*time.Second) // beyond the exit of a hung node
	if w.o.Shapes && d.happens(0.5) {
		l.removeNeededVoter()
	}
	if d.happens(0.2) {
		l.restartSurvivor()
		l.requireService(l.createLimit())
	}
	l.endFaults()
	if w.heal(); !w.violated() {
		l.writers.readBack()
		w.compareStates()
	}
}

func (w *world) largestMinority() int { return (len(w.voters()) - 1) / 2 }

// newLasting restarts the nodes with the Raft profile of h, and chooses those to lose. It returns nil after a violation.
func (w *world) newLasting(d *dice, h handicap, losesLeader bool) *lasting {
	w.trace.add("the nodes restart for lasting faults: %v", h)
	for _, host := range w.all() {
		host.kill()
	}
	w.profile, w.requestTimeout = h.profile, defaultRequestTimeout
	if w.heal(); w.violated() {
		return nil
	}
	l := &lasting{lane: &lane{world: w, dice: d}, handicap: h}
	voters, followersToLose := w.voters(), w.largestMinority()
	if losesLeader = losesLeader && followersToLose > 0; losesLeader {
		followersToLose--
	}
	for _, host := range shuffled(d, w.all()) {
		switch leads := host.name == w.raftChecks.leading(); {
		case leads && losesLeader:
			l.lost = append(l.lost, host)
			w.reach("lasting-leader-lost")
		case !leads && followersToLose > 0 && slices.Contains(voters, host.id):
			l.lost = append(l.lost, host)
			followersToLose--
		default:
			l.survivors = append(l.survivors, host)
		}
	}
	l.survivors = shuffled(d, l.survivors)
	l.writers = &writers{world: w, dice: newDice(w.o.Seed, 31), hosts: l.survivors}
	w.reach("lasting-" + h.profile)
	return l
}

// slowDown begins the handicap. Mostly it then writes for a while, so that the logs differ. Otherwise no node
// knows yet that its disk is slow.
func (l *lasting) slowDown() {
	for _, h := range l.survivors {
		l.slowDownDisk(h)
	}
	rules := []*rule{{latency: l.roundTrip / 2}}
	if l.oneIsFar {
		far := l.pickOf(l.survivors).name
		l.trace.add("%s is far away", far)
		rules = []*rule{{from: far, latency: l.roundTrip / 2}, {to: far, latency: l.roundTrip / 2}}
	}
	l.undo = append(l.undo, l.net.add(rules...))
	if l.dice.happens(0.7) {
		defer l.writers.startLoad()()
	}
	l.hold(0, time.Second+2*l.sync)
}

// slowDownDisk slows down the disk of h until its next crash, if the handicap says so.
func (l *lasting) slowDownDisk(h *host) {
	if slices.Index(l.survivors, h) < l.slowHosts {
		l.trace.add("the disk of %s is slow", h.name)
		l.undo = append(l.undo, l.slowDisks(l.sync, nil, h))
	}
}

func (l *lasting) lose(h *host, how loss) {
	l.trace.add("%s is %s, and stays so", h.name, how)
	l.reach("lasting-" + string(how))
	switch how {
	case dead:
		h.crash(l.dice.happens(0.5))
	case hung:
		h.hangs.Store(true)
		h.currentDisk().setTrouble(func(t *trouble) { t.beginStall(&Fault{}) })
		l.undo = append(l.undo, func() { h.kill(); h.hangs.Store(false) }) // it may be about to exit
	case partitioned:
		l.undo = append(l.undo, l.net.add(&rule{from: h.name, cut: true}, &rule{to: h.name, cut: true}))
	}
}

func (l *lasting) endFaults() {
	for _, undo := range l.undo {
		undo()
	}
}

// requireService requires that creates succeed again, and then go on succeeding for a period. It returns how
// long they took to resume.
func (l *lasting) requireService(period time.Duration) time.Duration {
	took := l.writers.awaitCreates(l.resumeLimit())
	l.writers.requireCreates(l.createLimit(), func() { time.Sleep(period) })
	return took
}

// restartSurvivor stops, kills or cuts the power of a survivor, and starts it again with the same handicap.
func (l *lasting) restartSurvivor() {
	h := l.pickOf(l.survivors)
	l.trace.add("%s restarts", h.name)
	l.reach("lasting-restart")
	if l.dice.happens(0.7) {
		h.crash(l.dice.happens(0.5))
	} else if err := h.stop(); err != nil {
		l.trace.add("%s stops: %v", h.name, err)
	}
	l.hold(0, time.Second)
	l.slowDownDisk(h)
	l.restart(h)
}

// removeNeededVoter asks to remove a surviving voter, if the others would be no quorum. With an even number of voters
// they would be one: three of four run, and then two of three.
func (l *lasting) removeNeededVoter() {
	voters := l.voters()
	if len(voters)%2 == 0 || l.violated() {
		return
	}
	needed := l.pickOf(slices.DeleteFunc(slices.Clone(l.survivors), func(h *host) bool { return !slices.Contains(voters, h.id) }))
	l.reach("lasting-removal")
	remove := func() {
		h := l.pickOf(l.survivors)
		l.trace.add("the operator asks %s to remove %s as %s, which the quorum needs", h.name, needed.name, needed.id)
		if a := l.send(h, request{method: http.MethodDelete, path: "/v1/cluster/nodes/" + needed.id, timeout: removalTimeout}); a != nil {
			l.trace.add("%s responds to the operator: %d %s", h.name, a.status, a.body)
		}
	}
	if needed.name == l.raftChecks.leading() { // it first transfers leadership, so creates wait for an election
		stop := l.writers.startLoad()
		remove()
		stop()
	} else {
		l.writers.requireCreates(l.createLimit(), remove)
	}
	l.requireService(l.createLimit())
}
