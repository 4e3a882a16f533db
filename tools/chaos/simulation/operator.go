// This file has the operator of a run with Options.Shapes, who adds, removes and replaces nodes as
// docs/runbook.md says. moves.go has the changes of addresses. The operator has a lane of its own, so the faults
// of the other lanes go on meanwhile.

package simulation

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"
)

// mostMembers lets a cluster of five add a node before it removes one.
const mostMembers = 6

// operator makes one change after the other, and repeats each request until it succeeds.
type operator struct {
	*lane
	freeIDs, freeAddrs []string // that nodes had before they were removed or moved
	newAddrs           int      // how many addresses it has made up
	ambushes           sync.WaitGroup
}

func newOperator(w *world) *operator {
	o := &operator{lane: &lane{world: w, dice: newDice(w.o.Seed, 12)}}
	// A change returns false if the cluster's shape does not allow it.
	change := func(name string, weight int, absent bool, do func() bool) kind {
		return kind{name: name, weight: weight, absent: absent, inject: func(_ *lane, f *Fault) {
			if do() {
				f.noteEffect()
			}
		}}
	}
	const nodeIsDown = true
	o.kinds = []kind{
		change("add", 10, !nodeIsDown, o.add),
		change("promote", 3, !nodeIsDown, o.promote),
		change("remove", 8, !nodeIsDown, o.removeRunning),
		change("stop-and-remove", 3, nodeIsDown, o.removeStopped),
		change("replace", 8, !nodeIsDown, o.replaceRunning),
		change("lose-disk", 4, nodeIsDown, o.replaceLostDisks),
		change("rot", 2, nodeIsDown, o.replaceRottenLog),
		change("damage-store", 2, nodeIsDown, o.replaceDamagedStore),
		change("move", 12, nodeIsDown, o.moveOne),
		change("move-several", 3, nodeIsDown, o.moveSeveral),
		change("swap-addresses", 2, nodeIsDown, o.swapAddresses),
	}
	return o
}

// run makes changes until the run has had all its faults. It leaves only the members running.
func (o *operator) run() {
	for o.needsFaults() {
		voters := len(o.voters())
		o.reach(fmt.Sprintf("voters-%d", voters))
		o.hold(200*time.Millisecond, time.Second)
		if voters > 1 {
			o.clocks.setLoneVoter("")
		}
		o.switchOffOutsiders(0.5)
		o.injectNext()
	}
	o.ambushes.Wait()
	o.switchOffOutsiders(1)
}

// switchOffOutsiders switches off each removed node with the probability p. The others run on.
func (o *operator) switchOffOutsiders(p float64) {
	for _, h := range o.all() {
		if h.outsider && o.dice.happens(p) {
			o.switchOff(h)
		}
	}
}

// switchOff takes a host out of the run.
func (o *operator) switchOff(h *host) {
	h.keepDown(byKill)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hosts = without(o.hosts, h)
}

// patience is how long a step of a change may take before the faults pause for it.
const patience = 3 * time.Second

// until calls done until it returns true. Faults can prevent that for any time, so they pause after a while.
// It is a violation if the step does not succeed then.
func (o *operator) until(failure string, done func() bool) {
	for startedAt := time.Now(); time.Since(startedAt) < patience; time.Sleep(pollInterval) {
		if o.violated() || done() {
			return
		}
	}
	defer o.pauseFaults()()
	o.awaitWithoutFaults(failure, 2*recoveryLimit, done) // a host may first stay down for one recoveryLimit
}

// ask sends r to random ones of hosts, until one responds with a status in success.
func (o *operator) ask(hosts []*host, r request, success ...int) {
	o.until(fmt.Sprintf("%s %s %v does not succeed", r.method, r.path, r.body), func() bool {
		h := hosts[o.dice.below(len(hosts))]
		a := o.send(h, r)
		if a == nil {
			return false
		}
		o.trace.add("%s responds to the operator: %d %s", h.name, a.status, a.body)
		if slices.Contains(success, a.status) {
			return true
		}
		time.Sleep(100 * time.Millisecond)
		return false
	})
}

// takeFree mostly takes one of free, if there is any. Otherwise it returns "".
func (o *operator) takeFree(free *[]string) string {
	if len(*free) == 0 || o.dice.happens(0.3) {
		return ""
	}
	taken := (*free)[o.dice.below(len(*free))]
	*free = without(*free, taken)
	return taken
}

// takeAddress returns an address for h, often one that another node had. It switches off a removed node that
// still listens there.
func (o *operator) takeAddress(h *host) string {
	addr := o.takeFree(&o.freeAddrs)
	if addr == "" {
		return o.newAddress(h)
	}
	o.reach("used-address")
	o.vacate(addr)
	return addr
}

func (o *operator) newAddress(h *host) string {
	o.newAddrs++
	return fmt.Sprintf("%s:%d", h.name, 7000+o.newAddrs)
}

func (o *operator) vacate(addr string) {
	for _, h := range o.all() {
		if h.addr == addr {
			o.switchOff(h)
		}
	}
}

// startEmpty starts a host with an empty disk, whose node waits to be added. It takes the id of old, and often
// its address. If old is nil, it often takes those of any former nodes.
func (o *operator) startEmpty(old *host) *host {
	members := o.members()
	h := o.newHost(members[o.dice.below(len(members))].addr)
	h.outsider = true
	h.catchesUp.Store(true)
	if old != nil {
		h.id, o.freeIDs = old.id, without(o.freeIDs, old.id)
	} else if id := o.takeFree(&o.freeIDs); id != "" {
		h.id = id
	}
	if h.id != h.name {
		o.reach("used-id")
	}
	if old != nil && o.dice.happens(0.5) {
		h.addr, o.freeAddrs = old.addr, without(o.freeAddrs, old.addr)
		o.vacate(h.addr)
	} else {
		h.addr = o.takeAddress(h)
	}
	if o.setup.awaitsBootstrap {
		o.listPeers(h)
	}
	o.mu.Lock()
	o.hosts, o.passing[h.name] = append(o.hosts, h), true
	o.mu.Unlock()
	o.restart(h)
	return h
}

func (o *operator) add() bool {
	if len(o.members()) == mostMembers {
		return false
	}
	o.admit(o.startEmpty(nil), o.dice.happens(0.75))
	return true
}

// promote gives a non-voter a vote.
func (o *operator) promote() bool {
	voters := o.voters()
	for _, h := range o.members() {
		if !slices.Contains(voters, h.id) {
			o.admit(h, true)
			return true
		}
	}
	return false
}

// admit runs `onced node add`.
func (o *operator) admit(h *host, voter bool) {
	o.trace.add("the operator adds %s as %s at %s, voter %v", h.name, h.id, h.addr, voter)
	others := without(o.members(), h)
	o.mu.Lock()
	if h.outsider {
		h.outsider, h.revokedBefore = false, slices.Clone(o.revoked)
	}
	o.mu.Unlock()
	defer o.ambush(h)()
	o.ask(others, addRequest(h, voter), http.StatusCreated)
	if _, ok := serverOf(o.committed(), h.id); !ok && !o.violated() {
		o.violate("%s was added, and is not in Raft's configuration", h.id)
	}
	o.maybeListPeers()
}

func addRequest(h *host, voter bool) request {
	return request{method: http.MethodPost, path: "/v1/cluster/nodes", body: map[string]any{"id": h.id, "raft_addr": h.addr, "voter": voter}}
}

// maybeListPeers updates --peers on all hosts. The runbook asks for that after a change, but the cluster must
// not depend on it.
func (o *operator) maybeListPeers() {
	if o.dice.happens(0.5) {
		o.listPeers(o.members()...)
	}
}

// dismiss runs `onced node remove`. If the node of h runs, it runs on.
func (o *operator) dismiss(h *host) {
	voters := o.voters()
	o.trace.add("the operator removes %s as %s, with the voters %v", h.name, h.id, voters)
	if left := without(voters, h.id); len(left) == 1 {
		o.clocks.setLoneVoter(left[0])
	}
	if h.up() != nil && h.name == o.raftChecks.leading() {
		o.reach("removed-leader")
	}
	o.mu.Lock()
	o.passing[h.name] = true
	o.mu.Unlock()
	defer o.ambush(h)()
	for !o.violated() {
		// A node that knows only a former node with this id can report a removal that did not happen.
		mayMislead := slices.ContainsFunc(o.members(), func(m *host) bool { return !m.knows(h) })
		o.ask(o.members(), request{method: http.MethodDelete, path: "/v1/cluster/nodes/" + h.id}, http.StatusNoContent, http.StatusNotFound)
		if _, ok := serverOf(o.committed(), h.id); !ok {
			break
		}
		if !mayMislead && !o.violated() {
			o.violate("%s was removed, and is still in Raft's configuration", h.id)
		}
		o.hold(100*time.Millisecond, time.Second)
	}
	o.giveUp(h)
	o.freeIDs, o.freeAddrs = append(o.freeIDs, h.id), append(o.freeAddrs, h.addr)
	o.maybeListPeers()
}

// giveUp stops counting on the node of h, whether or not it runs.
func (o *operator) giveUp(h *host) {
	o.mu.Lock()
	defer o.mu.Unlock()
	h.outsider, o.passing[h.name] = true, true
}

func (o *operator) pickMember() *host { return o.pickOf(o.members()) }

// pickRemovable returns any member but the only voter. If it has picked that one, it returns nil.
func (o *operator) pickRemovable() *host {
	if h := o.pickMember(); len(without(o.voters(), h.id)) > 0 {
		return h
	}
	return nil
}

func (o *operator) removeRunning() bool {
	h := o.pickRemovable()
	if h != nil {
		o.dismiss(h)
	}
	return h != nil
}

// replaceRunning removes a node, and adds an empty one under its id. If it has picked the only voter, it adds
// another voter instead, as the first step of such a replacement.
func (o *operator) replaceRunning() bool {
	old := o.pickRemovable()
	if old == nil {
		return o.add()
	}
	o.dismiss(old)
	o.admit(o.startEmpty(old), o.dice.happens(0.85))
	return true
}

// pickSpare returns up to most members that the cluster can lose for good. It returns none unless the cluster
// settles soon: during a change, a lost node may be the one that the quorum needs.
func (o *operator) pickSpare(most int) (spare []*host) {
	for startedAt := time.Now(); !o.settled(); time.Sleep(pollInterval) {
		if time.Since(startedAt) > patience {
			return nil
		}
	}
	voters := o.voters()
	left := voters
	for range most {
		h := o.pickMember()
		if fewer := without(left, h.id); 2*len(fewer) > len(voters) && !slices.Contains(spare, h) {
			spare, left = append(spare, h), fewer
		}
	}
	return spare
}

// removeStopped stops a node gracefully, and then removes it.
func (o *operator) removeStopped() bool {
	spare := o.pickSpare(1)
	for _, h := range spare {
		o.giveUp(h)
		if err := h.stop(); err != nil {
			o.trace.add("%s stops: %v", h.name, err)
		}
		o.switchOff(h)
		o.dismiss(h)
	}
	return len(spare) > 0
}

// replaceLostDisks takes the disks of one or two nodes. Each comes back empty, with its old configuration, and
// must not serve. Then all are removed, and added again.
func (o *operator) replaceLostDisks() bool {
	lost := o.pickSpare(1 + o.dice.below(2))
	for _, old := range lost {
		o.giveUp(old)
		o.switchOff(old)
	}
	var empty []*host
	for _, old := range lost {
		h := o.startEmpty(old)
		peers := peersOf(append(o.members(), h))
		o.reconfigure(h, func() { h.join, h.peers = "", peers })
		empty = append(empty, h)
	}
	for i, h := range empty {
		o.hold(0, time.Second)
		if p := h.up(); p != nil && p.node.Ready() == nil {
			o.violate("%s lost its disk, and serves", h.id)
		}
		o.dismiss(lost[i])
	}
	for _, h := range empty {
		o.freeIDs, o.freeAddrs = without(o.freeIDs, h.id), without(o.freeAddrs, h.addr)
		if join := o.pickMember().addr; !o.setup.awaitsBootstrap {
			o.reconfigure(h, func() { h.join, h.peers = join, nil })
		}
		o.admit(h, true)
	}
	return len(lost) > 0
}

// replaceRottenLog flips a bit in the log of a node. It may refuse to start, exit later, or never notice.
func (o *operator) replaceRottenLog() bool {
	spare := o.pickSpare(1)
	for _, old := range spare {
		o.giveUp(old)
		o.replaceDamaged(old, func(d *disk) { d.flipBitInLog() })
	}
	return len(spare) > 0
}

// replaceDamagedStore marks the store of a node as damaged. The node still votes, so one of two voters may have that.
func (o *operator) replaceDamagedStore() bool {
	o.until("the cluster does not settle", o.settled)
	old := o.pickRemovable()
	if old != nil {
		o.replaceDamaged(old, (*disk).markStoresDamaged)
	}
	return old != nil
}

// replaceDamaged restarts a node on a damaged disk, lets it run for a while, and replaces it.
func (o *operator) replaceDamaged(old *host, damage func(*disk)) {
	o.trace.add("the disk of %s is damaged", old.name)
	old.keepDown(byKill)
	o.mu.Lock()
	o.damagedDisks[old.name], o.passing[old.name] = true, true
	o.mu.Unlock()
	damage(old.currentDisk())
	old.release()
	o.restart(old)
	o.hold(200*time.Millisecond, 1500*time.Millisecond)
	o.dismiss(old)
	o.admit(o.startEmpty(old), true)
}

// reconfigure restarts the node of h with a configuration that change has edited.
func (o *operator) reconfigure(h *host, change func()) {
	h.keepDown(byKill)
	o.mu.Lock()
	change()
	o.mu.Unlock()
	h.release()
	o.restart(h)
}
