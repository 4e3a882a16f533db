// This file has the customers of the demo, and the audit. Customers send orders to a payment service,
// half of them through onced. The service charges their cards at a provider. The audit asks the
// provider how often each order was charged.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/tools/internal/rawhttp"
	"github.com/onced/onced/tools/internal/wait"
)

const (
	customers      = 10                     // that order through onced, and as many without it
	orderInterval  = 250 * time.Millisecond // from a customer's order to the next, on average
	againEvery     = 3                      // every third order is sent again
	requestTimeout = 15 * time.Second       // for one request
	refusedWait    = 50 * time.Millisecond  // before a refused order is sent again
)

// row is a row of the display. There are two: one counts the orders that go through onced, the
// other those that go directly to the payment service: demo.with and demo.without. It is guarded by
// demo.mu.
type row struct {
	name      string
	begun     int // orders; those under way included
	completed int
	again     int               // orders that were sent again after their response
	twice     int               // orders that were charged twice
	lost      int               // orders without a charge or without a response; set by audit
	longest   time.Duration     // the longest wait for a response
	pending   map[int]time.Time // by number: when the orders without a response were sent
	recent    []span            // the orders that got a response in the last second
	bars      []bar
}

// span is the time from an order to its response.
type span struct{ sent, completed time.Time }

// bar is one bar of the chart: the orders that gotin one barLength.
type bar struct {
	Slot   int64 `json:"slot"` // Unix time in units of barLength
	Orders int   `json:"orders"`
	Twice  int   `json:"twice"` // those of them that were charged twice
}

const (
	barLength = 500 * time.Millisecond
	maxBars   = 124 // somewhat more than a minute
)

func newRow(name string) row { return row{name: name, pending: map[int]time.Time{}} }

// currentBar returns the bar for this moment. If it has to add one, it drops the oldest beyond maxBars.
func (r *row) currentBar() *bar {
	slot := time.Now().UnixMilli() / barLength.Milliseconds()
	if n := len(r.bars); n == 0 || r.bars[n-1].Slot != slot {
		r.bars = append(r.bars[max(0, n-maxBars):], bar{Slot: slot})
	}
	return &r.bars[len(r.bars)-1]
}

// waitingAt returns how many orders had been sent and had no response at that time, which was
// less than a second ago.
func (r *row) waitingAt(at time.Time) int {
	n := 0
	for _, sent := range r.pending {
		if sent.Before(at) {
			n++
		}
	}
	for _, s := range r.recent {
		if s.sent.Before(at) && s.completed.After(at) {
			n++
		}
	}
	return n
}

// longestWait returns the longest time that an order has waited for its response, or still waits.
func (r *row) longestWait() time.Duration {
	longest := r.longest
	for _, sent := range r.pending {
		longest = max(longest, time.Since(sent))
	}
	return longest
}

// openShop starts the customers. closeShop lets each wait for the response to its last order, for up
// to drainTimeout, and returns when all have left.
func (d *demo) openShop(ctx context.Context) (closeShop func()) {
	var gateways []string
	for i := range 3 {
		gateways = append(gateways, d.stage.addr(gatewayPorts+i+1))
	}
	closing := make(chan struct{})
	ctx, cancel := context.WithCancel(ctx)
	var shopping sync.WaitGroup
	for range customers {
		shopping.Go(func() { d.runCustomer(ctx, closing, &d.with, gateways) })
		shopping.Go(func() { d.runCustomer(ctx, closing, &d.without, []string{d.stage.addr(servicePort)}) })
	}
	return func() {
		close(closing)
		defer time.AfterFunc(drainTimeout, cancel).Stop()
		shopping.Wait()
		cancel()
	}
}

// runCustomer runs one customer, who places orders until closing is closed.
func (d *demo) runCustomer(ctx context.Context, closing <-chan struct{}, r *row, addrs []string) {
	var conns []*rawhttp.Conn
	for i := range addrs {
		c := rawhttp.New(addrs, i, requestTimeout) // to addrs[i], or to the next if it cannot connect
		defer c.HangUp()
		defer context.AfterFunc(ctx, c.Abort)()
		conns = append(conns, c)
	}
	for {
		select {
		case <-time.After(orderInterval/2 + rand.N(orderInterval)):
			d.order(ctx, r, conns)
		case <-closing:
			return
		}
	}
}

// order places an order. Every third one is sent again after its response, as if the customer
// had missed the response. If the second response names another charge, the customer was charged twice.
//
// An order is "cut off" if it begins after the user has asked to kill the payment service, and before
// the kill (crash.go). Its card is charged, but the response is lost, and send repeats the order.
func (d *demo) order(ctx context.Context, r *row, conns []*rawhttp.Conn) {
	throughOnced := r == &d.with
	d.mu.Lock()
	r.begun++
	number, crash := r.begun, d.crash
	card, cutOff := goodCard+orderName(r, number), crash.cutsOffLocked(throughOnced)
	d.mu.Unlock()
	if cutOff { // the service is about to be killed: make the charge slow, so that the kill hits it
		card = slowCard + orderName(r, number)
	}
	first := d.send(ctx, r, number, card, conns)
	if first == "" {
		return
	}
	second := first
	if number%againEvery == 0 {
		second = d.send(ctx, r, number, card, conns)
	}
	twice := second != first && second != ""
	if cutOff { // only the provider knows of a charge whose response was lost
		charges, _ := d.charges(ctx) // the audit reports an error
		twice = charges[orderName(r, number)] > 1
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	b := r.currentBar()
	b.Orders++
	r.completed++
	if number%againEvery == 0 {
		r.again++
	}
	if twice {
		r.twice++
		b.Twice++
	}
	if cutOff {
		crash.countResponseLocked(throughOnced, twice)
	}
}

// send sends an order until there is a response, and returns the id of the charge. It is "" if ctx
// ended first.
func (d *demo) send(ctx context.Context, r *row, number int, card string, conns []*rawhttp.Conn) (charge string) {
	name := orderName(r, number)
	body := fmt.Sprintf(`{"amount":4200,"card":%q}`, card)
	request := fmt.Appendf(nil, "POST /charges HTTP/1.1\r\nHost: shop\r\nContent-Type: application/json\r\nIdempotency-Key: %s\r\nContent-Length: %d\r\n\r\n%s", name, len(body), body)
	startedAt := time.Now()
	d.mu.Lock()
	r.pending[number] = startedAt
	d.mu.Unlock()
	for ctx.Err() == nil {
		a, err := conns[rand.N(len(conns))].Exchange(ctx, request)
		var charged struct{ ID string }
		if err == nil && a.Status == http.StatusCreated && json.Unmarshal(a.Body, &charged) == nil {
			charge = charged.ID
			break
		}
		d.countRefusal(r)
		_ = wait.For(ctx, refusedWait)
	}
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	if charge == "" {
		return "" // it stays pending
	}
	delete(r.pending, number)
	r.longest = max(r.longest, now.Sub(startedAt))
	r.recent = append(r.recent, span{startedAt, now})
	for now.Sub(r.recent[0].completed) > time.Second {
		r.recent = r.recent[1:]
	}
	return charge
}

// countRefusal adds a failed request to the latest event, whose line shows their number.
func (d *demo) countRefusal(r *row) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n := len(d.events); n > 0 && r == &d.with {
		d.events[n-1].refused++
	}
}

// goodCard begins the name of a card that the provider accepts.
const goodCard = "tok_visa-"

// orderName is both the idempotency key of an order and the end of the name of the card that pays it. So the
// payment provider's list of charges says how often each order was charged.
func orderName(r *row, number int) string {
	return fmt.Sprintf("%s-%d", strings.ReplaceAll(r.name, " ", "-"), number)
}

// charges asks the provider how often each order was charged, by its name.
func (d *demo) charges(ctx context.Context) (map[string]int, error) {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+d.stage.addr(providerPort)+"/charges", nil)
	if err != nil {
		return nil, err
	}
	res, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, fmt.Errorf("ask the provider what was charged: %w", err)
	}
	defer res.Body.Close()
	var list struct{ Charges []struct{ Card string } }
	if err := json.NewDecoder(res.Body).Decode(&list); err != nil {
		return nil, fmt.Errorf("read what was charged: %w", err)
	}
	charges := map[string]int{}
	for _, c := range list.Charges {
		charges[strings.TrimPrefix(strings.TrimPrefix(c.Card, goodCard), slowCard)]++
	}
	return charges, nil
}

// audit compares the orders with what the provider has charged.
func (d *demo) audit(ctx context.Context) (verdict string, err error) {
	charges, err := d.charges(ctx)
	if err != nil {
		return "", err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range []*row{&d.with, &d.without} {
		r.twice, r.lost = 0, 0
		if d.leaderLocked() != nil { // without a leader an open order is not lost: it still waits
			r.lost = len(r.pending)
		}
		for number := 1; number <= r.begun; number++ {
			_, open := r.pending[number]
			switch n := charges[orderName(r, number)]; {
			case n > 1:
				r.twice++
			case n == 0 && !open:
				r.lost++
			}
		}
	}
	verdict = fmt.Sprintf("With onced, %d orders: %d lost, %d charged twice. Without it, %d of %d were charged twice.",
		d.with.begun, d.with.lost, d.with.twice, d.without.twice, d.without.begun)
	if d.with.lost+d.with.twice > 0 {
		err = errCharged
	}
	return verdict, err
}
