//go:build linux

package shop

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// This file has the customers of the impatient shop (impatient.go). request.go lists the responses that
// they can get, such as sold and declined.

// sale is a purchase, and what its customer was told. Two tabs may pay for it at the same time. At
// the end of the run, the sales are compared with what the cards were charged.
type sale struct {
	purchase
	began time.Time

	mu        sync.Mutex
	paid      bool     // there was a success
	allowed   int      // how often the customer allowed a further charge
	cancelled []string // keys whose cancellation was confirmed
	events    []string // a line for each request, for the report
	keys      int      // how many were used
}

// buy has a new customer buy something.
func (s *impatient) buy(ctx context.Context) {
	sale := &sale{began: time.Now()}
	s.salesMu.Lock()
	sale.purchase = purchase{Customer: fmt.Sprintf("c%d", rand.IntN(100)), Order: len(s.sales), Amount: 1 + rand.IntN(10_000)}
	s.sales = append(s.sales, sale)
	s.salesMu.Unlock()
	tabs := 1
	if withPercent(20) {
		tabs = 2
	}
	var all sync.WaitGroup
	for range tabs {
		all.Go(func() { s.pay(ctx, sale) })
	}
	all.Wait()
}

// pay tries to pay in one tab until there is a response, or the customer loses patience.
func (s *impatient) pay(ctx context.Context, sale *sale) {
	key, allow := sale.newKey(), ""
	for range 8 {
		got, operation := s.send(ctx, sale, "/charges", key, allow)
		switch got {
		case sold:
			sale.mu.Lock()
			sale.paid = true
			sale.mu.Unlock()
			return
		case declined: // another card
			key = sale.newKey()
			continue
		case samePurchase: // it was bought under another key. Some customers insist
			if !withPercent(10) {
				return // the other tab has paid, or somebody has to look into it
			}
			allow = operation
			sale.mu.Lock()
			sale.allowed++
			sale.mu.Unlock()
			continue
		}
		switch { // the customer does not know what happened
		case withPercent(40): // try the same key again
			time.Sleep(randomTime(0, time.Second))
		case withPercent(50): // take a new key without cancelling the old one, as a careless app does
			key = sale.newKey()
		default: // cancel the key before taking a new one
			if got, _ := s.send(ctx, sale, protocol.CancelPath, key, ""); got != cancelled {
				continue
			}
			sale.mu.Lock()
			sale.cancelled = append(sale.cancelled, key)
			sale.mu.Unlock()
			if withPercent(50) {
				s.send(ctx, sale, "/charges", key, "") // a queued request comes late
				return
			}
			key = sale.newKey()
		}
	}
}

func (s *sale) newKey() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys++
	return fmt.Sprintf("order-%d-%d", s.Order, s.keys)
}

// send sends a request to one of the gateways. Its token is new each time, as if the customer had
// logged in again. got is what the customer learns.
//
// If got is samePurchase, operation is the id of the earlier purchase. Passed as allow, that id
// permits a second charge.
func (s *impatient) send(ctx context.Context, sale *sale, path, key, allow string) (got, operation string) {
	var body any = sale.purchase
	if path == protocol.CancelPath {
		body = cancellation
	}
	sent := time.Now()
	reply := s.post(ctx, path, body, randomTime(50*time.Millisecond, 2*gatewayTimeout),
		"Idempotency-Key", key, "X-Customer", sale.Customer, "Authorization", fmt.Sprintf("Bearer %d", rand.Int()), "Onced-Allow-Same", allow)
	s.tally(reply.got)
	sale.mu.Lock()
	defer sale.mu.Unlock()
	sale.events = append(sale.events, event(sale.began, sent, path+" "+key+" "+allow, reply.got))
	return reply.got, reply.operation
}
