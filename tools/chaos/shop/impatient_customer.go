//go:build linux

package shop

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/onced/onced/internal/rules"
)

// sale is a purchase, and what its customer was told. Two tabs may pay for it at the same time. At
// the end of the run, the sales are compared with what the cards were charged.
type sale struct {
	purchase
	began time.Time

	mu        sync.Mutex
	paid      bool     // there was a success
	allowed   int      // how often the customer allowed a further charge
	cancelled []string // keys
	events    []string
	keys      int
}

// buy has a new customer buy something.
func (s *impatient) buy(ctx context.Context) {
	b := &sale{began: time.Now()}
	s.salesMu.Lock()
	b.purchase = purchase{Customer: fmt.Sprintf("c%d", rand.IntN(100)), Order: len(s.sales), Amount: 1 + rand.IntN(10_000)}
	s.sales = append(s.sales, b)
	s.salesMu.Unlock()
	tabs := 1
	if happens(20) {
		tabs = 2
	}
	var all sync.WaitGroup
	for range tabs {
		all.Go(func() { s.pay(ctx, b) })
	}
	all.Wait()
}

// pay tries to pay in one tab until there is an answer, or the customer loses patience.
func (s *impatient) pay(ctx context.Context, b *sale) {
	key, allow := b.newKey(), ""
	for range 8 {
		got, operation := s.send(ctx, b, "/charges", key, allow)
		switch got {
		case sold:
			b.mu.Lock()
			b.paid = true
			b.mu.Unlock()
			return
		case declined: // another card
			key = b.newKey()
			continue
		case refused:
			if !happens(10) {
				return // the other tab has paid, or somebody has to look into it
			}
			allow = operation
			b.mu.Lock()
			b.allowed++
			b.mu.Unlock()
			continue
		}
		switch { // the customer does not know what happened
		case happens(40):
			time.Sleep(randomTime(0, time.Second))
		case happens(50): // the app does not follow the rule for new keys
			key = b.newKey()
		default:
			if got, _ := s.send(ctx, b, rules.CancelPath, key, ""); got != cancelled {
				continue
			}
			b.mu.Lock()
			b.cancelled = append(b.cancelled, key)
			b.mu.Unlock()
			if happens(50) {
				s.send(ctx, b, "/charges", key, "") // a queued request comes late
				return
			}
			key = b.newKey()
		}
	}
}

func (b *sale) newKey() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.keys++
	return fmt.Sprintf("order-%d-%d", b.Order, b.keys)
}

// send sends a request to one of the gateways. Its token is new each time, as if the customer had
// logged in again. got is what the customer learns. If the request is refused as a repeated
// purchase, operation is the id of the earlier one. Passed as allow, that id permits a second
// charge.
func (s *impatient) send(ctx context.Context, b *sale, path, key, allow string) (got, operation string) {
	var body any = b.purchase
	if path == rules.CancelPath {
		body = cancellation
	}
	sent := time.Now()
	a := s.post(ctx, path, body, randomTime(50*time.Millisecond, 2*gatewayTimeout),
		"Idempotency-Key", key, "X-Customer", b.Customer, "Authorization", fmt.Sprintf("Bearer %d", rand.Int()), "Onced-Allow-Same", allow)
	s.tally(a.got)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.events = append(b.events, event(b.began, sent, path+" "+key+" "+allow, a.got))
	return a.got, a.operation
}
