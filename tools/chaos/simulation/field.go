// This file has the unique fields of a run. "email" and history.SeatField are unique from the start, often by the flag of only one node.
// An operator adds history.LateField while the faults go on, and may remove it and add it again. Meanwhile, clients
// book seats, search for them and delete their bookings. Package check verifies the responses.

package simulation

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/tools/chaos/history"
)

// fieldPlan is what the seed decides about the unique fields. With the zero value, every node has --unique email.
type fieldPlan struct {
	emailAt string // the only host with --unique email, or "" for all
	// step is cluster.Config.UniqueStep. It is so small that a build takes long enough to meet faults.
	step    int
	removes bool // the operator removes the late field whenever it has been complete for a while
}

func drawFieldPlan(d *dice, founders int) fieldPlan {
	p := fieldPlan{step: []int{1, 1, 4}[d.below(3)], removes: d.happens(0.7)}
	if d.happens(0.5) {
		p.emailAt = fmt.Sprintf("n%d", 1+d.below(founders))
	}
	return p
}

// uniqueFlags returns the host's --unique. The caller holds world.mu.
func (h *host) uniqueFlags() (flags []string) {
	if at := h.world.fields.emailAt; at == "" || at == h.name {
		flags = append(flags, "email", history.SeatField)
	}
	if h.lateFlag {
		flags = append(flags, history.LateField)
	}
	return flags
}

// awaitFlags waits until the flags of one node hold for all. With equal flags, the clients need not wait for that.
func (w *world) awaitFlags() bool {
	return w.fields.emailAt == "" || w.await("the flag of one node does not reach the cluster", time.Minute, func() bool {
		p := w.host(0).up()
		return p != nil && p.node.Meta().UniqueField("email").GetState() == fsm.UniqueState_COMPLETE_INDEX &&
			p.node.Meta().UniqueField(history.SeatField).GetState() == fsm.UniqueState_COMPLETE_INDEX
	})
}

// reachInBuild counts a situation if the node of h, which may be nil, is building the late field.
func (h *host) reachInBuild(situation string) {
	if h == nil {
		return
	}
	if p := h.up(); p != nil && p.node.Meta().UniqueField(history.LateField).GetState() == fsm.UniqueState_BUILDING {
		h.world.reach(situation)
	}
}

// olderResources is how many resources the operator stores first, so that each build has work.
const olderResources = 100

// manageField acts as the operator of the late field, until the load ends.
func (c *client) manageField() {
	for n := range olderResources {
		key := fmt.Sprintf("cf%d", n)
		c.repeat(func() bool {
			return c.do(&call{verb: "create", key: key, variant: "a", unique: key}, createRequest(key, "a", key)).ok()
		})
	}
	for c.pause(0, 3*time.Second); !isClosed(c.stop); c.pause(0, 3*time.Second) {
		if c.dice.happens(0.5) && c.levelReached() {
			c.setLateFlags(0.6) // a node reads its flags when a fault restarts it
			c.reach("field-flagged")
		} else {
			c.repeat(func() bool { return c.addField(c.anyHost()).ok() })
		}
		c.repeat(func() bool { return c.listDuplicates(c.anyHost()).showsComplete() })
		if !c.fields.removes {
			return
		}
		c.setLateFlags(0)
		c.pause(time.Second, 4*time.Second)
		c.repeat(c.removeField)
	}
}

// repeat tries until it succeeds, or the load ends.
func (c *client) repeat(try func() bool) {
	for !isClosed(c.stop) && !try() {
		c.pause(50*time.Millisecond, 400*time.Millisecond)
	}
}

// levelReached reports whether the cluster has its list of unique fields. A flag from before that is inherited
// as "checking", and promises less.
func (c *client) levelReached() bool {
	p := c.anyHost().up()
	return p != nil && p.node.UniqueFields().Shared()
}

// setLateFlags puts the late field into the configuration of that share of the hosts, and of at least one unless it is 0.
func (c *client) setLateFlags(share float64) {
	hosts := shuffled(c.dice, c.members())
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range c.hosts {
		h.lateFlag = false
	}
	for i, h := range hosts {
		h.lateFlag = i == 0 && share > 0 || c.dice.happens(share)
	}
}

func (c *client) addField(h *host) *call {
	r := request{method: http.MethodPost, path: history.AddFieldPath, body: map[string]any{"field": history.LateField}}
	return c.doAt(h, &call{verb: "add-field", key: history.LateField}, r)
}

// removeField reports whether the field is removed. It asks only a node that has just served a read, because
// a removal without a response leaves the checker in doubt about the field for a long time.
func (c *client) removeField() bool {
	h := c.anyHost()
	if listed := c.listDuplicates(h); !listed.ok() {
		return listed.is("not-found")
	}
	removal := c.doAt(h, &call{verb: "remove-field", key: history.LateField}, request{method: http.MethodDelete, path: history.RemoveFieldPath})
	if removal.ok() {
		c.reach("field-removed")
	}
	return removal.ok()
}

func (c *client) listDuplicates(h *host) *call {
	return c.doAt(h, &call{verb: "duplicates", key: history.LateField}, request{method: http.MethodGet, path: history.DuplicatesPath})
}

func (c *call) showsComplete() bool { return c.page.Page != nil && c.page.Page.Complete }

func (c *client) search(seat string) *call {
	return c.do(&call{verb: "search", key: history.LateField, seats: []string{seat}}, request{method: http.MethodGet, path: history.SearchPath(seat)})
}

const (
	bookers = 2
	// Each booker keeps up to keptBookings resources, with two seats on average. So most seats are taken.
	keptBookings = 15
	seats        = 60
)

// keepBooking creates resources with seats, searches for seats, and deletes its resources, until the load ends.
func (c *client) keepBooking() {
	var booked []*call
	for n := 0; !isClosed(c.stop); n++ {
		switch {
		case c.dice.happens(0.1):
			c.search(history.SeatName(c.dice.below(seats)))
		case c.dice.happens(0.2) && len(booked) > 0:
			c.search(booked[c.dice.below(len(booked))].seats[0])
		case c.dice.below(keptBookings) < len(booked)-keptBookings/2:
			i := c.dice.below(len(booked))
			deleted := c.delete(booked[i])
			for _, seat := range booked[i].seats { // a duplicate may have taken its place
				c.search(seat)
			}
			if deleted.decided() {
				booked = slices.Delete(booked, i, i+1)
			}
		default:
			if created := c.book(fmt.Sprintf("cs%d-%d", c.id, n), booked); created.ok() {
				booked = append(booked, created)
			}
		}
		c.pause(5*time.Millisecond, 200*time.Millisecond)
	}
}

// book creates a resource with one to three seats, which may be equal, in up to three tries. It may expire, and may
// replace one of the earlier bookings, of which it then keeps a seat.
func (c *client) book(key string, earlier []*call) (created *call) {
	var wanted []string
	for range 1 + c.dice.below(3) {
		wanted = append(wanted, history.SeatName(c.dice.below(seats)))
	}
	replaces, expiresIn := "", time.Duration(0)
	if len(earlier) > 0 && c.dice.happens(0.1) {
		old := earlier[c.dice.below(len(earlier))]
		replaces, wanted[0] = old.resourceID(), old.seats[0]
	}
	if c.dice.happens(0.2) {
		expiresIn = time.Duration(1+c.dice.below(5)) * time.Second
	}
	data := map[string]any{"tickets": history.Tickets(wanted), "of": key + "a"}
	r := request{method: http.MethodPost, path: "/create", key: key, body: history.CreateBody(data, replaces, expiresIn)}
	for range 3 {
		if created = c.do(&call{verb: "create", key: key, variant: "a", seats: wanted, replaces: replaces, expiresIn: expiresIn}, r); created.decided() || isClosed(c.stop) {
			break
		}
		if created.response != nil && strings.Contains(string(created.response.body), history.LateField) {
			c.reach("create-held")
		}
		c.pause(5*time.Millisecond, 50*time.Millisecond)
	}
	return created
}

// completeField builds the late field after all faults are healed. It then lists the duplicates at
// every node, which has thereby applied every acknowledged write, and searches for every seat.
func (c *client) completeField() {
	c.await("the late field does not become complete", 2*time.Minute, func() bool {
		time.Sleep(200 * time.Millisecond)
		return c.addField(c.anyHost()).ok() && !slices.ContainsFunc(c.all(), func(h *host) bool { return !c.listDuplicates(h).showsComplete() })
	})
	for n := 0; n < seats && !c.violated(); n++ {
		if found := c.search(history.SeatName(n)); !found.ok() {
			c.violate("with all well again a search fails: %v", found)
		}
	}
}
