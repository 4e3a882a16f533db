//go:build linux

package shop

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/tools/internal/wait"
)

// customer is a customer of the OAuth shop (oauth.go), and buys one order after another. All customers
// number their orders alike, so they use the same keys. request.go lists the responses that they can
// get, such as sold and declined.
//
// The shop has two variants. In the settled one (oauth.settled), the service says what became of a lost
// response, keys can be cancelled, and the cluster is sometimes restored from an older backup.
//
// An order goes to one of two paths. After a lost response, /charges blocks its key, while /retried lets
// the next try run. The forger is a stranger who pretends to be the customer (forge).
type customer struct {
	// The shop. The fields settled and books come from it. It embeds a site, which has restores (how many
	// have begun), maintenance (a lock that a restore holds), tally (counts an event) and post.
	*oauth
	name         string
	token        string
	expires      time.Time // of the token
	orders       []*order
	seenRestores int64 // how many restores had begun at the last order
}

// order is a purchase, and what its customer was told.
type order struct {
	purchase  // the body of its requests: Customer, Order (its number) and Amount
	path, key string
	began     time.Time
	token     string // of its first try

	finalResponse   string // the response with which the customer stopped; empty if there was none
	receipts        []string
	cancelled       []string // its earlier keys, which were cancelled
	forgerResponses []string // what the forger got
	events          []string // a line for each request, for the report
}

// buy places the customer's next order.
func (c *customer) buy(ctx context.Context) {
	if n := c.restores.Load(); n != c.seenRestores {
		c.seenRestores = n
		c.revisit(ctx)
	}
	o := &order{Customer: c.name, Order: len(c.orders), Amount: 1 + rand.IntN(10_000), path: "/charges", began: time.Now()}
	o.newKey()
	if withPercent(30) {
		o.path = "/retried"
	}
	c.orders = append(c.orders, o)
	if withPercent(3) { // the forger guesses the next order
		c.forge(ctx, o)
	}
	if c.settled && withPercent(3) { // cancel before the first try, as if that were still in a queue
		c.cancel(ctx, o)
	}
	c.pay(ctx, o)
	if withPercent(5) {
		c.forge(ctx, o)
	}
}

func (o *order) newKey() { o.key = fmt.Sprintf("order-%d-%d", o.Order, len(o.cancelled)) }

// pay sends an order until it has a final response. In the settled shop, the customer sometimes cancels the
// key between two tries. In the other shop, a final response may never come: the key stays blocked, or
// refuses the renewed token. The customer then gives up after the third refusal.
func (c *customer) pay(ctx context.Context, o *order) {
	allow := "" // for Onced-Allow-Same: the operation of an earlier purchase that this one may repeat
	for refusals := 0; ctx.Err() == nil; {
		switch a := c.send(ctx, o, o.path, allow); {
		case a.got == sold, a.got == declined, a.got == failed && o.path == "/charges": // at /retried, a 500 is not final
			o.finalResponse = a.got
			return
		case !c.settled && (a.got == credentialChanged || a.got == blocked):
			if refusals++; refusals == 3 {
				o.finalResponse = a.got
				return
			}
		case a.got == samePurchase && len(o.cancelled) > 0:
			// A restore has brought back an earlier key of this order, without its cancellation. So the
			// gateway takes the new key for a duplicate. The next try says that the repetition is meant.
			allow = a.operation
		case c.settled && withPercent(25):
			c.cancel(ctx, o)
		}
		_ = wait.For(ctx, randomTime(100*time.Millisecond, 500*time.Millisecond))
	}
}

// cancel tries to cancel the key of an order. If that works, the order gets a new key.
//
// The body of the cancellation always names /charges, since only that route has the setting cancel. Keys
// belong to callers, not to paths, so the gateway also finds a key that was used at /retried. If the work
// of that key has begun, the gateway must not cancel it.
func (c *customer) cancel(ctx context.Context, o *order) (got string) {
	restores := c.restores.Load()
	if got = c.send(ctx, o, protocol.CancelPath, "").got; got != cancelled {
		return got
	}
	o.cancelled = append(o.cancelled, o.key)
	// Send the request under the cancelled key, as if it had waited in a queue: it must not run. A
	// restore forgets cancellations, so skip this if one has begun. The read lock keeps the next
	// restore from beginning meanwhile.
	if withPercent(50) && c.maintenance.TryRLock() {
		if c.restores.Load() == restores {
			c.send(ctx, o, o.path, "")
		}
		c.maintenance.RUnlock()
	}
	o.newKey()
	return got
}

// revisit runs after a restore, when the cluster may no longer know the last three orders. The
// customer acts as if the receipts were lost too: it tries to cancel each paid order, and then sends
// it again. The cancellation must be refused (409), and the order must not be charged twice. A cancellation
// that succeeds stays in order.cancelled, where the check at the end of the run finds it (oauth.go).
func (c *customer) revisit(ctx context.Context) {
	for _, o := range c.orders[max(0, len(c.orders)-3):] {
		for try := 0; try < 20 && o.finalResponse == sold; try++ {
			if got := c.cancel(ctx, o); got == cancelled || strings.HasPrefix(got, "409") {
				c.tally(revisited)
				c.send(ctx, o, o.path, "")
				break
			}
			_ = wait.For(ctx, 500*time.Millisecond)
		}
	}
}

// send makes one try with the customer's token. It renews an expired token, except one time in
// five, as if the customer's clock were behind.
func (c *customer) send(ctx context.Context, o *order, path, allow string) response {
	if c.token == "" || time.Now().After(c.expires) && !withPercent(20) {
		c.expires = time.Now().Add(tokenLife).Truncate(time.Second)
		c.token = issueToken(c.name, c.expires, tokenSecret)
	}
	if o.token == "" {
		o.token = c.token
	}
	if path == o.path && o.token != c.token && len(c.books.factsOf(o.purchase).charges) > 0 {
		c.tally(renewed) // the case that this shop exists to test: a retry of a charged order, with a new token
	}
	a := c.try(ctx, o, path, o.key, c.token, allow)
	c.tally(a.got)
	switch {
	case a.got == sold:
		o.receipts = append(o.receipts, a.body)
	case strings.HasPrefix(a.got, unauthorized):
		c.token = ""
	}
	return a
}

// forge has a stranger use the customer's name in a token with a wrong signature. The stranger asks
// for the receipt, sends the same purchase under another key, and cancels the key.
func (c *customer) forge(ctx context.Context, o *order) {
	type forgery struct{ path, key string }
	tries := []forgery{{o.path, o.key}, {o.path, o.key + "-forged"}}
	if c.settled {
		tries = append(tries, forgery{protocol.CancelPath, o.key})
	}
	for _, t := range tries {
		got := c.try(ctx, o, t.path, t.key, issueToken(c.name, time.Now().Add(tokenLife), "a guess"), "").got
		o.events[len(o.events)-1] += " (forged)"
		o.forgerResponses = append(o.forgerResponses, got)
		if got != noResponse {
			c.tally(forged)
		}
	}
}

// try sends one request for an order, and notes it in the order's events.
func (c *customer) try(ctx context.Context, o *order, path, key, token, allow string) response {
	var body any = o.purchase
	if path == protocol.CancelPath {
		body = cancellation
	}
	sent := time.Now()
	a := c.post(ctx, path, body, tryLength, "Idempotency-Key", key, "Authorization", "Bearer "+token, "Onced-Allow-Same", allow)
	request := fmt.Sprintf("%s %s, token …%s, %d restores", path, key, token[len(token)-4:], c.restores.Load())
	o.events = append(o.events, event(o.began, sent, request, a.got))
	return a
}
