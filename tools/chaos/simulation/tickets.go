// This file has the clients of the ticket shop (history.SeatField). Buyers hold seats, and race to replace their holds.
// Followers read all resources of the run from a cursor. Package check verifies the responses.

package simulation

import (
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

const (
	buyers    = 2
	shopSeats = 3
	followers = 2
	// followWait is below clientTimeout.
	followWait = 2 * time.Second
)

// keepBuying holds seats until the load ends. If a seat is taken, the buyer sometimes replaces its holder, so that no
// seat stays sold.
func (c *client) keepBuying() {
	for n := 0; !isClosed(c.stop); n++ {
		key, seat := fmt.Sprintf("ch%d-%d", c.id, n), history.SeatName(c.dice.below(shopSeats))
		lifetime := time.Duration(1+c.dice.below(2)) * time.Second
		hold := c.takeSeat(key, seat, "", lifetime)
		if hold.is("duplicate-resource") && c.dice.happens(0.2) {
			hold = c.takeSeat(key+"-instead", seat, hold.resourceID(), lifetime)
		}
		if hold.ok() {
			c.useHold(hold)
		}
		c.pause(5*time.Millisecond, 400*time.Millisecond)
	}
}

// useHold replaces a hold or abandons it, at once or around its end. Then it reads or deletes the hold, or retries its create.
func (c *client) useHold(hold *call) {
	if c.dice.happens(0.5) {
		c.pause(hold.expiresIn*3/4, hold.expiresIn*5/4)
	}
	if c.dice.happens(0.7) {
		c.raceToReplace(hold)
	}
	if c.dice.happens(0.2) && c.delete(hold).is("not-found") {
		c.violate("a delete does not find the hold %s", hold.resourceID())
	}
	read := c.do(&call{verb: "resource", key: hold.key, resource: hold.resourceID()}, request{method: http.MethodGet, path: "/resources/" + hold.resourceID()})
	if read.is("not-found") && c.dice.happens(0.5) {
		c.takeSeat(hold.key, hold.unique, hold.replaces, hold.expiresIn)
	}
}

// raceToReplace sends two or three replaces of a hold at once: an order, a longer hold, and a hold of any seat.
// Most orders are deleted soon.
func (c *client) raceToReplace(hold *call) {
	seats := []string{hold.unique, hold.unique, history.SeatName(c.dice.below(shopSeats))}
	lifetimes := []time.Duration{0, time.Second, time.Second}
	var racing sync.WaitGroup
	for i := range 2 + c.dice.below(2) {
		racing.Go(func() {
			created := c.takeSeat(fmt.Sprintf("%s-%d", hold.key, i), seats[i], hold.resourceID(), lifetimes[i])
			switch {
			case created.is("resource-gone"):
				c.reach("replace-lost")
			case created.ok():
				c.reach("replace-won")
				if lifetimes[i] == 0 && c.dice.happens(0.7) {
					c.delete(created)
				}
			}
		})
	}
	racing.Wait()
}

// takeSeat creates a hold, or an order if expiresIn is 0, in up to three tries. The key decides the case of the seat's name.
func (c *client) takeSeat(key, seat, replaces string, expiresIn time.Duration) (created *call) {
	data := history.SeatData(seat, key[len(key)-1]%2 == 0)
	data["of"] = key + "a"
	r := request{method: http.MethodPost, path: "/create", key: key, body: history.CreateBody(data, replaces, expiresIn)}
	for range 3 {
		created = c.do(&call{verb: "create", key: key, variant: "a", unique: seat, replaces: replaces, expiresIn: expiresIn}, r)
		if created.decided() || isClosed(c.stop) {
			break
		}
		c.pause(5*time.Millisecond, 50*time.Millisecond)
	}
	return created
}

// keepFollowing reads pages until the load ends. After a pause, it has to catch up. Otherwise it mostly waits for the next resource.
func (c *client) keepFollowing(cursor *string) {
	for !isClosed(c.stop) {
		if !c.readPage(c.anyHost(), cursor).ok() || c.dice.happens(0.3) {
			c.pause(50*time.Millisecond, time.Second)
		}
	}
}

// readPage reads a follower's next page, and moves its cursor.
func (c *client) readPage(h *host, cursor *string) *call {
	r := request{method: http.MethodGet, path: history.FollowPath(*cursor, 1+c.dice.below(50)), prefer: fmt.Sprint("wait=", followWait.Seconds())}
	page := c.doAt(h, &call{verb: "follow", key: history.Feed, after: *cursor}, r)
	if listed := page.page.Listed; len(listed) > 0 {
		*cursor = listed[len(listed)-1]
		c.reach("page-followed")
	}
	return page
}

// readBackFeed lets each follower read on until it gets an empty page. Then a new resource must wake it.
func (c *client) readBackFeed() {
	for i := range c.cursors {
		c.await("a follower does not reach the last resource", time.Minute, func() bool {
			page := c.readPage(c.anyHost(), &c.cursors[i])
			return page.ok() && len(page.page.Listed) == 0
		})
	}
	var waiting sync.WaitGroup
	var pages [followers]*call
	for i := range pages {
		waiting.Go(func() { pages[i] = c.readPage(c.anyHost(), &c.cursors[i]) })
	}
	time.Sleep(followWait / 4)
	const key = "cnew"
	created := c.do(&call{verb: "create", key: key, variant: "a", unique: key}, createRequest(key, "a", key))
	waiting.Wait()
	for _, page := range pages {
		if created.ok() && page.ok() && page.end > created.end+followWait/2 {
			c.violate("with all well again a new resource does not wake a follower: %v; %v", created, page)
		}
	}
}
