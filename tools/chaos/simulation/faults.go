// This file has the faults of a simulated run, and the loop that injects them. linkFaults and
// nodeFaults list all kinds.

package simulation

import (
	"context"
	"slices"
	"sync"
	"time"
)

// kind is one kind of fault. inject starts it, holds it for a while and heals it before
// it returns. Each time the fault has an effect, such as a lost message, it calls Fault.noteEffect:
// a run in which a kind had none did not test it.
type kind struct {
	name   string
	weight int // kinds with a greater weight are chosen more often
	inject func(*lane, *Fault)
	// absent says that a node is unavailable for the whole fault. That time goes into world.absences.
	// If another node's clock is slow meanwhile, cluster time may stand still and then jump ahead. So
	// the checks allow leases to expire early then (timeMayStandStill).
	//
	// Faults that cut links do not set it: lane.cut records their time.
	absent bool
}

// lane injects one fault after the other. Two lanes run at the same time, one with linkFaults and
// one with nodeFaults, so that a process may be killed while a link is cut.
type lane struct {
	*world       // the run: its options (o), hosts, network (net), trace and mutex
	dice   *dice // decides only the plan: which fault, where, for how long
	kinds  []kind
	// In the lane of an ambush, the share aimed of all faults hits subject, whose node the operator changes.
	subject *host
	aimed   float64
}

// hold lets the current fault last for a random time.
func (l *lane) hold(least, most time.Duration) { time.Sleep(l.dice.between(least, most)) }

// injectAll runs both lanes, which share the faults of the run. They stop early at a violation.
func (w *world) injectAll() {
	lanes := []*lane{
		{world: w, dice: newDice(w.o.Seed, 10), kinds: linkFaults}, // 10 and 11 give each lane other numbers from one seed
		{world: w, dice: newDice(w.o.Seed, 11), kinds: nodeFaults},
	}
	if w.o.Shapes {
		lanes[1].kinds = faultsOfAnyShape()
		w.injectDuringChanges(lanes)
		return
	}
	var running sync.WaitGroup
	for i, l := range lanes {
		share := (w.o.Faults + i) / len(lanes) // of 101 faults, 50 and 51
		running.Go(func() {
			for range share {
				if w.violated() {
					return
				}
				l.hold(0, 150*time.Millisecond)
				l.injectNext()
			}
		})
	}
	running.Wait()
}

// injectDuringChanges runs lanes beside the operator. Its changes and ambushes count as faults of the run.
func (w *world) injectDuringChanges(lanes []*lane) {
	var running sync.WaitGroup
	for _, l := range lanes {
		running.Go(func() {
			for w.needsFaults() {
				l.hold(0, 300*time.Millisecond)
				if w.pauses.Load() == 0 {
					l.injectNext()
				}
			}
		})
	}
	newOperator(w).run()
	running.Wait()
}

func (w *world) needsFaults() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.faults) < w.o.Faults && len(w.violations) == 0
}

func (w *world) violated() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.violations) > 0
}

// injectNext chooses a kind by weight, and injects one fault of it.
func (l *lane) injectNext() {
	totalWeight := 0
	for _, k := range l.kinds {
		totalWeight += k.weight
	}
	draw := l.dice.below(totalWeight)
	for _, k := range l.kinds {
		if draw -= k.weight; draw < 0 {
			f := &Fault{Kind: k.name}
			l.mu.Lock()
			l.faults = append(l.faults, f)
			l.mu.Unlock()
			l.trace.add("fault %s", f.Kind)
			if k.absent {
				l.recordSpan(&l.absences, func() { k.inject(l, f) })
			} else {
				k.inject(l, f)
			}
			l.trace.add("fault %s over %s, %d times", f.Kind, f.Target, f.effects.Load())
			return
		}
	}
}

// pickHost returns the leader in 40 % of the calls, and otherwise any host. An ambush may pick its subject.
func (l *lane) pickHost() *host {
	if l.dice.happens(l.aimed) {
		return l.subject
	}
	return l.pickOf(l.all())
}

func (l *lane) pickOf(hosts []*host) *host {
	chosen, wantLeader := l.dice.below(len(hosts)), l.dice.happens(0.4)
	if leader := l.raftChecks.leading(); wantLeader {
		for _, h := range hosts {
			if h.name == leader {
				return h
			}
		}
	}
	return hosts[chosen]
}

// twoHosts returns the names of two different hosts, in random order.
func (l *lane) twoHosts() (a, b string) {
	all := l.all()
	i := l.dice.below(len(all))
	j := (i + 1 + l.dice.below(max(1, len(all)-1))) % len(all) // a lone host is both, and has no link to lose
	return all[i].name, all[j].name
}

// applyRules applies rules to the network for a while.
func (l *lane) applyRules(least, most time.Duration, rules ...*rule) {
	remove := l.net.add(rules...)
	l.hold(least, most)
	remove()
}

// cut applies rules that separate hosts, and records that a node was absent.
func (l *lane) cut(rules ...*rule) {
	l.recordSpan(&l.absences, func() { l.applyRules(50*time.Millisecond, 2*time.Second, rules...) })
}

func (l *lane) isolate(f *Fault) {
	h := l.pickHost()
	f.Target = h.name
	l.cut(&rule{from: h.name, cut: true, fault: f}, &rule{to: h.name, cut: true, fault: f})
}

// linkFaults are the faults of links and clocks. A rule says what happens to the traffic from one host
// to another, and an empty name means any host. Its fields lose, double and spoil are the shares of
// raft's messages that are lost, arrive twice, or get a flipped bit.
var linkFaults = []kind{
	{name: "isolate", weight: 10, inject: (*lane).isolate},
	{name: "deafen", weight: 6, inject: func(l *lane, f *Fault) {
		h := l.pickHost()
		f.Target = h.name
		l.cut(&rule{to: h.name, cut: true, fault: f})
	}},
	{name: "mute", weight: 6, inject: func(l *lane, f *Fault) {
		h := l.pickHost()
		f.Target = h.name
		l.cut(&rule{from: h.name, cut: true, fault: f})
	}},
	{name: "cut-link", weight: 8, inject: func(l *lane, f *Fault) {
		a, b := l.twoHosts()
		f.Target = a + "-" + b
		l.cut(&rule{from: a, to: b, cut: true, fault: f}, &rule{from: b, to: a, cut: true, fault: f})
	}},
	{name: "close-port", weight: 6, absent: true, inject: func(l *lane, f *Fault) {
		f.Target = l.pickHost().name
		defer l.net.closePort("", f.Target, f)() // closed to all hosts, until the fault ends
		l.hold(50*time.Millisecond, 2500*time.Millisecond)
	}},
	{name: "delay", weight: 10, inject: func(l *lane, f *Fault) {
		l.applyRules(100*time.Millisecond, time.Second, &rule{maxDelay: l.dice.between(5*time.Millisecond, maxFaultDelay), fault: f})
	}},
	{name: "delay-link", weight: 8, inject: func(l *lane, f *Fault) {
		a, b := l.twoHosts()
		f.Target = a + ">" + b
		l.applyRules(100*time.Millisecond, time.Second, &rule{from: a, to: b, maxDelay: l.dice.between(5*time.Millisecond, maxFaultDelay), fault: f})
	}},
	{name: "lose", weight: 10, inject: func(l *lane, f *Fault) {
		l.applyRules(100*time.Millisecond, time.Second, &rule{lose: 0.02 + 0.3*l.dice.float(), fault: f})
	}},
	{name: "double", weight: 10, inject: func(l *lane, f *Fault) {
		l.applyRules(100*time.Millisecond, time.Second, &rule{double: 0.5, maxDelay: 20 * time.Millisecond, fault: f})
	}},
	{name: "spoil", weight: 6, inject: func(l *lane, f *Fault) {
		l.applyRules(100*time.Millisecond, 500*time.Millisecond, &rule{spoil: 0.3, fault: f})
	}},
	{name: "reset", weight: 10, inject: func(l *lane, f *Fault) {
		a, b := l.twoHosts()
		f.Target = a + "-" + b
		f.effects.Add(int64(l.net.reset(func(from, to string) bool { return from == a && to == b || from == b && to == a })))
	}},
	{name: "clock-step", weight: 8, inject: func(l *lane, f *Fault) {
		by := []time.Duration{-time.Hour, -time.Second, time.Second, time.Hour, 25 * time.Hour}[l.dice.below(5)]
		l.wrongClock(f, by, 0)
	}},
	{name: "clock-drift", weight: 5, inject: func(l *lane, f *Fault) {
		l.wrongClock(f, 0, 2*l.dice.float()-1)
	}},
}

// nodeFaults are the faults of processes, disks and membership.
var nodeFaults = []kind{
	{name: "kill", weight: 14, absent: true, inject: func(l *lane, f *Fault) { l.crashAndRestart(f, byKill, l.pickHost()) }},
	{name: "power-cut", weight: 12, absent: true, inject: func(l *lane, f *Fault) { l.crashAndRestart(f, byPowerCut, l.pickHost()) }},
	{name: "kill-all", weight: 3, absent: true, inject: func(l *lane, f *Fault) { l.crashAndRestart(f, byKill, l.all()...) }},
	{name: "power-cut-all", weight: 5, absent: true, inject: func(l *lane, f *Fault) { l.crashAndRestart(f, byPowerCut, l.all()...) }},
	{name: "stop", weight: 6, absent: true, inject: func(l *lane, f *Fault) {
		h := l.pickHost()
		f.Target = h.name
		if h.up() == nil {
			return
		}
		f.noteEffect()
		if err := h.stop(); err != nil {
			l.trace.add("%s stops: %v", h.name, err)
		}
		l.hold(0, time.Second)
		l.restart(h)
	}},
	{name: "stall-disk", weight: 12, absent: true, inject: func(l *lane, f *Fault) {
		l.onDisk(f, func(t *trouble) { t.beginStall(f) }, 100*time.Millisecond, 3*time.Second)
	}},
	{name: "slow-disk", weight: 10, inject: func(l *lane, f *Fault) {
		l.onDisk(f, func(t *trouble) { t.randomDelay, t.delayFault = 60*time.Millisecond, f }, 100*time.Millisecond, time.Second)
	}},
	{name: "slow-disks", weight: 4, absent: true, inject: func(l *lane, f *Fault) {
		delay := l.dice.between(100*time.Millisecond, time.Second)
		f.Target = "all by " + delay.String()
		heal := l.slowDisks(delay, f, l.all()...)
		l.hold(500*time.Millisecond, 3*time.Second)
		heal()
	}},
	// A node restarts, and its store is slow to load its keys.
	{name: "slow-load", weight: 6, absent: true, inject: func(l *lane, f *Fault) {
		h, load := l.pickHost(), l.dice.between(100*time.Millisecond, 4*time.Second)
		f.Target = h.name
		h.kill()
		if err := h.startLoading(load); err != nil && !l.isDamaged(h) {
			l.violate("%v", err)
		}
		f.noteEffect()
		l.hold(0, load) // the next fault may come while it loads
	}},
	{name: "fail-disk", weight: 8, absent: true, inject: func(l *lane, f *Fault) {
		h := l.onDisk(f, func(t *trouble) { t.failing = f }, 100*time.Millisecond, 600*time.Millisecond)
		l.restart(h)
	}},
	{name: "transfer", weight: 10, inject: func(l *lane, f *Fault) {
		h := l.pickHost()
		before := l.raftChecks.leading()
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		if p := h.up(); p != nil {
			_ = p.node.Transfer(ctx, "") // a partitioned leader cannot transfer
		}
		if f.Target = l.raftChecks.leading(); f.Target != before {
			f.noteEffect()
		}
	}},
	// A node gets an empty disk, or a flipped bit in its log. A new node then replaces it, if need be.
	{name: "lose-disk", weight: 2, absent: true, inject: func(l *lane, f *Fault) { l.replace(f, l.loseDisk) }},
	{name: "rot", weight: 3, absent: true, inject: func(l *lane, f *Fault) { l.replace(f, l.rotDisk) }},
}

// faultsOfAnyShape returns the faults of processes and disks in a run with Options.Shapes. There, the operator
// decides when the cluster can lose a disk.
func faultsOfAnyShape() []kind {
	kinds := slices.DeleteFunc(slices.Clone(nodeFaults), func(k kind) bool { return k.name == "lose-disk" || k.name == "rot" })
	return append(kinds, kind{name: "slow-reads", weight: 10, absent: true, inject: func(l *lane, f *Fault) {
		l.onDisk(f, func(t *trouble) { t.slowReads = f }, 500*time.Millisecond, 3*time.Second)
	}})
}

// The values of crashAndRestart's argument powerCut.
const byKill, byPowerCut = false, true

// crashAndRestart kills processes, or cuts their power, and restarts them after a while.
func (l *lane) crashAndRestart(f *Fault, powerCut bool, hosts ...*host) {
	for _, h := range hosts {
		crashed, lost, broken := h.crash(powerCut)
		if crashed {
			f.noteEffect()
			l.trace.add("%s is down: %d writes lost, %d ends of connections", h.name, lost, broken)
		}
		f.Target += h.name
	}
	l.hold(0, 1500*time.Millisecond)
	for _, h := range hosts {
		l.restart(h)
		l.hold(0, 50*time.Millisecond)
	}
}

// restart starts a host, unless it is up. It must start, unless its disk is damaged.
func (l *lane) restart(h *host) {
	if err := h.start(); err != nil && !l.isDamaged(h) {
		l.violate("%v", err)
	}
}

// onDisk picks a host, and lets apply set the trouble of its disk: a stall, a delay or a failing
// write. It heals the disk after a time between least and most, and returns the host. If the process
// has exited because of the fault, onDisk restarts it.
func (l *lane) onDisk(f *Fault, apply func(*trouble), least, most time.Duration) *host {
	h := l.pickHost()
	f.Target = h.name
	d := h.currentDisk()
	d.setTrouble(apply)
	l.hold(least, most)
	d.heal()
	l.restart(h)
	return h
}

// slowDisks adds delay to the time of each write of these hosts, until heal is called.
func (w *world) slowDisks(delay time.Duration, f *Fault, hosts ...*host) (heal func()) {
	var disks []*disk
	for _, h := range hosts {
		disks = append(disks, h.currentDisk())
	}
	for _, d := range disks {
		d.setTrouble(func(t *trouble) { t.fixedDelay, t.delayFault = delay, f })
	}
	return func() {
		for _, d := range disks {
			d.heal()
		}
	}
}
