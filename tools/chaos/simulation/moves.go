// This file has the operator's changes of addresses: "Address changes" in docs/runbook.md. A node whose DNS name
// stays the same is only restarted, which the other lanes do.

package simulation

import (
	"net/http"
	"slices"
	"time"
)

// moveOne restarts one node at another address.
func (o *operator) moveOne() bool {
	h := o.pickMember()
	before := h.addr
	o.move(h, o.takeAddress(h))
	o.freeAddrs = append(o.freeAddrs, before)
	return true
}

// move restarts h at addr, and waits until the cluster has stored that, and the new addresses of hosts that have
// moved before. The other nodes get the new --peers only if their quorum needs h.
func (o *operator) move(h *host, addr string) {
	defer o.ambush(h)()
	o.restartAt(map[*host]string{h: addr}, h)
	movedAt, othersKnow, impatient := time.Now(), false, o.dice.happens(0.15)
	o.until("the cluster does not store the address of "+h.name, func() bool {
		if o.addressesStored(o.members()...) {
			return true
		}
		if others := without(o.members(), h); !othersKnow && time.Since(movedAt) > 2*time.Second && !o.isQuorum(others) {
			o.restartAt(nil, others...)
			othersKnow = true
		}
		if impatient || o.isStranded(h) {
			o.register(h)
		}
		return false
	})
	o.maybeListPeers()
}

// isStranded reports whether h cannot announce its address, because all nodes that it knows were removed or replaced.
func (o *operator) isStranded(h *host) bool {
	return !slices.ContainsFunc(without(o.members(), h), h.knows)
}

// register runs `onced node add` once, with the new address of h, unless the cluster has that.
func (o *operator) register(h *host) {
	others := without(o.members(), h)
	if len(others) == 0 || o.addressesStored(h) {
		return
	}
	voter := o.committed().Node(h.id).GetVoter() || slices.Contains(o.voters(), h.id)
	if a := o.send(o.pickOf(others), addRequest(h, voter)); a != nil && a.status == http.StatusCreated {
		o.reach("address-set-by-operator")
	}
	time.Sleep(100 * time.Millisecond)
}

// restartAt stops hosts, gives some of them other addresses, and starts all with the new --peers.
func (o *operator) restartAt(addrs map[*host]string, hosts ...*host) {
	if o.violated() {
		return
	}
	for _, h := range hosts {
		h.keepDown(byKill)
	}
	for _, h := range hosts {
		if addr, moves := addrs[h]; moves {
			o.trace.add("the operator moves %s from %s to %s", h.name, h.addr, addr)
			o.mu.Lock()
			h.addr = addr
			o.mu.Unlock()
		} else {
			o.trace.add("the operator restarts %s with the new peers", h.name)
		}
	}
	o.listPeers(hosts...)
	for _, h := range hosts {
		h.release()
		o.restart(h)
		o.hold(0, 50*time.Millisecond)
	}
}

// moveAll restarts all members, some at other addresses, and waits until the cluster has stored those.
func (o *operator) moveAll(addrs map[*host]string) {
	members := o.members()
	defer o.ambush(o.pickMember())()
	o.restartAt(addrs, members...)
	o.until("the cluster does not store the new addresses", func() bool {
		for _, h := range members {
			if o.isStranded(h) {
				o.register(h)
			}
		}
		return o.addressesStored(members...)
	})
}

// pickSeveral returns two or more members in random order, or none if there is only one.
func (o *operator) pickSeveral() (several []*host) {
	left := o.members()
	if len(left) < 2 {
		return nil
	}
	for range 2 + o.dice.below(len(left)-1) {
		h := left[o.dice.below(len(left))]
		several, left = append(several, h), without(left, h)
	}
	return several
}

// moveSeveral moves some or all nodes at once. A node often takes the address that the one before has left.
func (o *operator) moveSeveral() bool {
	several := o.pickSeveral()
	if several == nil {
		return false
	}
	addrs := map[*host]string{}
	var left []string
	for i, h := range several {
		if i > 0 && o.dice.happens(0.5) {
			addrs[h], left = several[i-1].addr, without(left, several[i-1].addr)
			o.reach("used-address")
		} else {
			addrs[h] = o.takeAddress(h)
		}
		left = append(left, h.addr)
	}
	o.moveAll(addrs)
	o.freeAddrs = append(o.freeAddrs, left...)
	return true
}

// swapAddresses lets nodes take each other's addresses, in a ring. The cluster must serve, but cannot store those
// addresses, because each is still another node's. So one of the nodes, or all, go to spare ports and back.
func (o *operator) swapAddresses() bool {
	ring := o.pickSeveral()
	if ring == nil {
		return false
	}
	swapped, spare := map[*host]string{}, map[*host]string{}
	for i, h := range ring {
		swapped[h], spare[h] = ring[(i+1)%len(ring)].addr, o.newAddress(h)
	}
	members := o.members()
	o.restartAt(swapped, members...)
	o.until("the cluster does not serve at swapped addresses", func() bool { return slices.ContainsFunc(members, o.serves) })
	if h := ring[0]; o.dice.happens(0.5) {
		o.move(h, spare[h])
		o.move(h, swapped[h])
	} else {
		o.moveAll(spare)
		o.moveAll(swapped)
	}
	return true
}
