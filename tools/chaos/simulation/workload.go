// This file has what the simulated clients do. They use three families of keys:
//   - c7: a resource is created with POST /create, and sometimes deleted.
//   - k7: a key of the Key API is claimed, worked on, and read.
//   - p7-…: a purchase is claimed under several keys, or a checkout is cancelled.
//
// batch.go sends creates in batches, field.go has further clients, for a unique field that is added late, and tickets.go has buyers and followers.
//
// A granted claim has a fence, its number, which every later write of its holder must name.

package simulation

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/tools/chaos/history"
)

// call is one call of a client, with its response. Only the fields that its verb needs are set.
type call struct {
	client int
	node   string
	verb   string // a key of allowedProblems. "resource" reads one, and "erase" is an erasing delete
	key    string

	variant string // names the payload of a create; the fingerprint of a claim
	attempt string // attempt_id of a claim: a repeat with the same one gets the same grant
	fence   uint64
	lease   time.Duration
	ttl     time.Duration
	block   bool   // on_lapse is block: the key is not granted again when the lease expires
	sent    string // for complete: the body of the response to record
	// purchase names what a claim buys. allow is the id of an earlier purchase that it may repeat.
	purchase, allow string
	unique          string   // the unique value of a create
	seats           []string // the values of a create or a search in the late field
	resource        string   // the id to delete or read
	replaces        string   // the id that a create replaces
	expiresIn       time.Duration
	after           string // the cursor of a follower
	batch           uint64 // as in history.Call
	index           int

	begin, end time.Duration
	response   *response        // nil if there was none
	record     record           // if the Key API responded with 2xx
	page       history.Response // Resource, Page, Listed and ExpiresAt, after a 2xx that has them
	workEnd    string           // how its worker meant to end a granted claim: a verb or "nothing"; otherwise ""
}

func (c *call) ok() bool { return c.response != nil && c.response.status/100 == 2 }

// granted reports whether c is a claim that was granted.
func (c *call) granted() bool {
	return c.verb == "claim" && c.ok() && c.response.status == http.StatusCreated
}

// decided reports whether c has a response, and one that is no reason to retry.
func (c *call) decided() bool { return c.response != nil && !c.is("unavailable") }

// is reports whether the response is the error of this type.
func (c *call) is(problem string) bool { return c.response != nil && c.response.problem == problem }

// resourceID returns the id of the resource that a create made, or because of which it was refused.
func (c *call) resourceID() string {
	var body struct {
		ID      string `json:"id"`
		OtherID string `json:"resource_id"`
	}
	_ = json.Unmarshal(c.response.body, &body) // checkCreates and parseResponse report other bodies
	return body.ID + body.OtherID
}

func (c *call) String() string {
	s := fmt.Sprintf("c%d %s %s %s", c.client, c.node, c.verb, c.key)
	if c.variant != "" {
		s += " as " + c.variant
	}
	if c.fence != 0 {
		s += fmt.Sprintf(" fence %d", c.fence)
	}
	if c.seats != nil {
		s += fmt.Sprint(" ", c.seats)
	}
	if c.replaces != "" {
		s += " replaces " + c.replaces
	}
	if c.expiresIn != 0 {
		s += " for " + c.expiresIn.String()
	}
	if c.batch != 0 {
		s += fmt.Sprintf(" batch %d[%d]", c.batch, c.index)
	}
	if c.after != "" {
		s += " after " + c.after
	}
	if c.sent != "" {
		s += " " + brief(c.sent)
	}
	s += fmt.Sprintf(" since %.6f:", c.begin.Seconds())
	switch {
	case c.response == nil:
		return s + " no response"
	case c.response.problem != "":
		return s + " " + strconv.Itoa(c.response.status) + " " + c.response.problem
	}
	s += " " + strconv.Itoa(c.response.status)
	if c.record.Fence != 0 {
		s += fmt.Sprintf(" %s fence %d", c.record.State, c.record.Fence)
	}
	if c.record.Response != nil {
		s += " " + brief(c.record.Response.Body)
	}
	if c.verb == "follow" {
		s += fmt.Sprint(" ", c.page.Listed)
	}
	if c.verb == "create" || c.key == history.LateField {
		s += " " + strings.TrimSpace(string(c.response.body))
	}
	return s
}

// brief shortens a long body.
func brief(s string) string {
	if len(s) > 40 {
		s = s[:20] + "…" + s[len(s)-12:]
	}
	return s
}

// client acts as an application, or as a gateway: it makes random calls, one after the other, and
// records them for the checks at the end.
type client struct {
	*world
	id        int
	dice      *dice
	stop      <-chan struct{}
	newestKey *atomic.Int64 // highest number of a key in use; it rises during the run
}

// startClients starts the load. stop ends it and waits.
func (w *world) startClients() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	var newestKey atomic.Int64
	for i := range clients {
		c := &client{world: w, id: i, dice: newDice(w.o.Seed, 1000+uint64(i)), stop: ctx.Done(), newestKey: &newestKey}
		running.Go(func() {
			for !isClosed(c.stop) {
				c.step()
			}
		})
	}
	for i := range bookers {
		running.Go((&client{world: w, id: firstBooker + i, dice: newDice(w.o.Seed, 4000+uint64(i)), stop: ctx.Done()}).keepBooking)
	}
	running.Go((&client{world: w, id: firstBooker + bookers, dice: newDice(w.o.Seed, 5000), stop: ctx.Done()}).manageField)
	for i := range buyers {
		running.Go((&client{world: w, id: firstBuyer + i, dice: newDice(w.o.Seed, 6000+uint64(i)), stop: ctx.Done()}).keepBuying)
	}
	for i := range followers {
		c := &client{world: w, id: firstBuyer + buyers + i, dice: newDice(w.o.Seed, 7000+uint64(i)), stop: ctx.Done()}
		running.Go(func() { c.keepFollowing(&w.cursors[i]) })
	}
	if w.o.Shapes {
		running.Go((&client{world: w, dice: newDice(w.o.Seed, 3000), stop: ctx.Done()}).keepRevoking)
	}
	return func() {
		cancel()
		running.Wait()
	}
}

func (c *client) anyHost() *host {
	all := c.all()
	return all[c.dice.below(len(all))]
}

// do makes a call at a random node and records it.
func (c *client) do(call *call, r request) *call { return c.doAt(c.anyHost(), call, r) }

func (c *client) doAt(h *host, call *call, r request) *call {
	begin := time.Now()
	return c.finish(call, h, begin, c.send(h, r))
}

// finish records a call that has just ended. a is nil if it got no response.
func (c *client) finish(call *call, h *host, begin time.Time, a *response) *call {
	call.client, call.node, call.response = c.id, h.name, a
	call.begin, call.end = c.sinceStart(begin), c.sinceStart(time.Now())
	switch {
	case !call.ok():
	case call.key == history.LateField || call.verb == "follow":
		if err := call.page.ReadPage(historyKinds[call.verb], call.response.body); err != nil {
			c.violate("%v: %v", call, err)
		}
	case call.verb == "create" || call.verb == "resource":
		if err := call.page.ReadExpiry(call.response.header); err != nil {
			c.violate("%v: %v", call, err)
		}
	case len(call.response.body) > 0:
		call.record = c.parseRecord(call.response)
	}
	c.trace.add("%v", call)
	c.mu.Lock()
	c.calls = append(c.calls, call)
	c.mu.Unlock()
	return call
}

// pause waits for a random time, or until the load ends.
func (c *client) pause(low, high time.Duration) {
	timer := time.NewTimer(c.dice.between(low, high))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-c.stop:
	}
}

// pickKey returns the number of one of the six keys in use, so that clients often meet on the
// same key. If newestKey is 20, these are 15 to 20.
func (c *client) pickKey() int64 {
	at := c.newestKey.Load()
	if c.dice.happens(0.12) {
		at = c.newestKey.Add(1)
	}
	return max(0, at-int64(c.dice.below(6)))
}

// step does one random thing, and then pauses.
func (c *client) step() {
	n := c.pickKey()
	switch p := c.dice.float(); {
	case p < 0.08:
		c.buy(n)
	case p < 0.14:
		c.checkOut()
	case p < 0.19:
		c.createBatch(n)
	case p < 0.38:
		c.create(n)
	case p < 0.72:
		c.claimAndWork(n)
	case p < 0.78:
		c.settle(n)
	default:
		c.read(n)
	}
	c.pause(5*time.Millisecond, 110*time.Millisecond)
}

// newCreate returns the create of key n, with one of two payloads. Its email address must be unique.
// To provoke duplicates, key 7 has the address of key 6, key 15 that of key 14, and so on.
func (c *client) newCreate(n int64) call {
	variant := "a"
	if c.dice.happens(0.15) {
		variant = "b"
	}
	email := n
	if n%8 == 7 {
		email = n - 1
	}
	return call{verb: "create", key: fmt.Sprintf("c%d", n), variant: variant, unique: fmt.Sprintf("e%d@example.org", email)}
}

// create creates the resource of key n, in up to three tries.
func (c *client) create(n int64) {
	create := c.newCreate(n)
	r := createRequest(create.key, create.variant, create.unique)
	for range 3 {
		created := c.do(new(create), r)
		if created.ok() {
			c.useResource(created)
		}
		if created.decided() || isClosed(c.stop) {
			return
		}
		c.pause(5*time.Millisecond, 50*time.Millisecond)
	}
}

func createRequest(key, variant, unique string) request {
	return request{method: http.MethodPost, path: "/create", key: key, body: map[string]any{"data": map[string]any{"email": unique, "of": key + variant}}}
}

// useResource sometimes deletes the resource that a create has returned, and sometimes reads it. A
// client that reads back does not delete, and always reads.
func (c *client) useResource(created *call) {
	path := created.response.header.Get("Location")
	id := strings.TrimPrefix(path, "/resources/")
	if c.id != readBackClient && c.dice.happens(0.15) {
		c.delete(created)
	}
	if c.id == readBackClient || c.dice.happens(0.25) {
		c.do(&call{verb: "resource", key: created.key, resource: id}, request{method: http.MethodGet, path: path})
	}
}

// delete deletes the resource that a create has returned. A third of the deletes also erase the create's response.
func (c *client) delete(created *call) *call {
	path := created.response.header.Get("Location")
	deleted := &call{verb: "delete", key: created.key, resource: strings.TrimPrefix(path, "/resources/")}
	if c.dice.happens(1.0 / 3) {
		deleted.verb, path = "erase", path+"?erase=true"
	}
	return c.do(deleted, request{method: http.MethodDelete, path: path})
}

// keySettings returns the lease, retention and policy of a key. They are the same for all its
// clients.
func keySettings(n int64) (lease, ttl time.Duration, block bool) {
	lease = []time.Duration{200 * time.Millisecond, 500 * time.Millisecond, 1500 * time.Millisecond}[n%3]
	ttl = longTTL
	if n%4 == 3 {
		ttl = 4 * time.Second
	}
	return lease, ttl, n%5 == 4
}

// claimAndWork claims a key and, if that is granted, acts as its worker.
func (c *client) claimAndWork(n int64) {
	lease, ttl, block := keySettings(n)
	claim := &call{verb: "claim", key: fmt.Sprintf("k%d", n), variant: "a", lease: lease, ttl: ttl, block: block}
	if c.dice.happens(0.1) {
		claim.variant = "b"
	}
	body := map[string]any{"fingerprint": claim.variant, "lease": millis(lease), "ttl": ttl.String(), "on_lapse": claim.policy()}
	if c.dice.happens(0.5) {
		claim.attempt = fmt.Sprintf("t%d-%d", c.id, c.dice.below(1<<30))
		body["attempt_id"] = claim.attempt
	}
	r := request{method: http.MethodPost, path: keyPath(claim.key, "claim"), body: body}
	if c.dice.happens(0.3) {
		r.prefer = "wait=2"
	}
	got := c.do(claim, r)
	if got.response == nil && claim.attempt != "" {
		again := *claim
		got = c.do(&again, r) // the same attempt, often at another node
	}
	if got.granted() {
		c.work(got)
	}
}

// buy makes purchase n under one of three keys. onced refuses it if another key has made the same
// purchase. The client then sometimes says that it wants a second one. Sometimes it cancels the key
// before it begins.
func (c *client) buy(n int64) {
	purchase := fmt.Sprintf("p%d", n)
	claim := &call{
		verb: "claim", key: fmt.Sprintf("%s-%d", purchase, c.dice.below(3)), variant: "a", lease: 500 * time.Millisecond, ttl: longTTL, block: true,
		purchase: purchase,
	}
	if c.dice.happens(0.25) {
		c.cancel(claim.key, purchase)
	}
	body := map[string]any{
		"fingerprint": claim.variant, "lease": millis(claim.lease), "ttl": longTTL.String(), "on_lapse": "block",
		"same": purchase, "same_within": longTTL.String(), "same_then": "refuse",
	}
	r := request{method: http.MethodPost, path: keyPath(claim.key, "claim"), body: body}
	got := c.do(claim, r)
	if operation := got.record.refusedFor(); operation != "" && c.dice.happens(0.3) {
		again := *claim
		again.allow, body["allow_same"] = operation, operation
		got = c.do(&again, r)
	}
	if got.granted() {
		c.work(got)
	}
}

// checkOut claims a key of its own twice, and then cancels it. No attempt completes: each abandons
// its claim or releases it.
func (c *client) checkOut() {
	key, block := fmt.Sprintf("p%d-checkout-%d", c.newestKey.Load(), c.dice.below(1<<30)), c.dice.happens(0.3)
	const lease = 200 * time.Millisecond
	for range 2 {
		claim := &call{verb: "claim", key: key, variant: "a", lease: lease, ttl: longTTL, block: block}
		body := map[string]any{"fingerprint": claim.variant, "lease": millis(lease), "ttl": longTTL.String(), "on_lapse": claim.policy()}
		c.do(claim, request{method: http.MethodPost, path: keyPath(key, "claim"), body: body, prefer: "wait=1"})
		switch {
		case !claim.granted():
		case c.dice.happens(0.5):
			claim.workEnd = "nothing"
		default:
			claim.workEnd = "release"
			c.write(claim, "release", map[string]any{"fence": claim.record.Fence}, "")
		}
	}
	c.cancel(key, "")
}

func (c *client) cancel(key, purchase string) {
	cancel := &call{verb: "cancel", key: key, ttl: longTTL, purchase: purchase}
	c.do(cancel, request{method: http.MethodPost, path: keyPath(key, "cancel"), body: map[string]any{"ttl": longTTL.String()}})
}

// work may renew the claim. It then ends it in one of all possible ways, or leaves it.
func (c *client) work(claim *call) {
	fence := claim.record.Fence
	c.pause(0, claim.lease*5/4)
	if c.dice.happens(0.3) {
		c.write(claim, "renew", map[string]any{"fence": fence, "lease": millis(claim.lease)}, "")
		c.pause(0, claim.lease*5/4)
	}
	switch p := c.dice.float(); {
	case p < 0.70:
		claim.workEnd = "complete"
		c.complete(claim)
	case p < 0.80:
		claim.workEnd = "release"
		c.write(claim, "release", map[string]any{"fence": fence}, "")
	case p < 0.85:
		claim.workEnd = "fail"
		c.write(claim, "fail", map[string]any{"fence": fence}, "")
	default:
		claim.workEnd = "nothing"
	}
}

// complete records a response, in up to three tries. Sometimes it then sends another response under
// the same fence, which must not replace a recorded one.
func (c *client) complete(claim *call) {
	fence := claim.record.Fence
	body := func(sent string) map[string]any {
		return map[string]any{"fence": fence, "response": map[string]any{"status": 200, "body": sent}}
	}
	sent := fmt.Sprintf("done-%s-%d-%d", claim.key, fence, c.id)
	if fence%7 == 0 {
		sent += fmt.Sprintf("-%01200d", fence) // long enough to be compressed
	}
	for range 3 {
		done := c.write(claim, "complete", body(sent), sent)
		if done.decided() || isClosed(c.stop) {
			break
		}
	}
	if c.dice.happens(0.1) {
		sent += "-other"
		c.write(claim, "complete", body(sent), sent)
	}
}

// settle acts as a gateway that asks the service what became of an abandoned claim. It
// notes the response, and then completes or releases the claim by the fence that it read.
// Others may do the same at the same time.
func (c *client) settle(n int64) {
	lease, ttl, _ := keySettings(n)
	key := fmt.Sprintf("k%d", n)
	abandoned := c.do(&call{verb: "get", key: key, lease: lease, ttl: ttl}, request{method: http.MethodGet, path: keyPath(key, "")})
	if !abandoned.ok() || abandoned.record.State != "unknown" {
		return
	}
	fence := abandoned.record.Fence
	c.do(&call{verb: "note", key: key, fence: fence}, request{command: &fsm.Command{
		Kind: fsm.Kind_NOTE, Namespace: protocol.DefaultNamespace, Key: key, Fence: fence, Note: noteOf(fence),
	}})
	c.pause(0, 50*time.Millisecond)
	if c.dice.happens(0.6) {
		c.complete(abandoned)
	} else {
		c.write(abandoned, "release", map[string]any{"fence": fence}, "")
	}
}

// noteOf returns the note about the claim with a fence.
func noteOf(fence uint64) string { return fmt.Sprintf("asked about %d", fence) }

// write sends renew, complete, release or fail for a claim. sent is call.sent.
func (c *client) write(claim *call, verb string, body map[string]any, sent string) *call {
	w := &call{verb: verb, key: claim.key, fence: claim.record.Fence, lease: claim.lease, ttl: claim.ttl, sent: sent}
	return c.do(w, request{method: http.MethodPost, path: keyPath(claim.key, verb), body: body})
}

func (c *client) read(n int64) {
	_, ttl, _ := keySettings(n)
	get := &call{verb: "get", key: fmt.Sprintf("k%d", n), ttl: ttl}
	path := keyPath(get.key, "")
	if c.dice.happens(0.3) {
		get.verb = "local"
		path += "?consistency=local"
	}
	c.do(get, request{method: http.MethodGet, path: path})
}

// The clients of this file have the ids 0 to clients-1. Then come that of readBack, the writers, and those of field.go and tickets.go.
const readBackClient, firstBooker, firstBuyer = clients, clients + 2, clients + 3 + bookers

// readBack reads every key after all faults are healed, and repeats every create. What
// was acknowledged must still be there.
func (w *world) readBack() {
	last := int64(-1) // the highest number of a key
	for _, c := range w.calls {
		var n int64
		if _, err := fmt.Sscanf(c.key[1:], "%d", &n); err == nil {
			last = max(last, n)
		}
	}
	reader := &client{world: w, id: readBackClient, dice: newDice(w.o.Seed, 2000), stop: make(chan struct{})}
	reader.completeField()
	for n := range last + 1 {
		key := fmt.Sprintf("k%d", n)
		_, ttl, _ := keySettings(n)
		get := reader.do(&call{verb: "get", key: key, ttl: ttl}, request{method: http.MethodGet, path: keyPath(key, "")})
		if !get.decided() {
			w.violate("after all faults have ended, %s gives no definite response to a GET of key %s", get.node, key)
			return
		}
		reader.create(n)
	}
	reader.readBackFeed()
}
