//go:build linux

package shop

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
)

// Books are the database of the OAuth shop, and its payment provider. They are in the process of the
// test, so they outlive the service. The service calls their methods with package rpc. Each call is
// one transaction, and returns the row of its attempt in result.
//
// For a request, the service calls Begin, Charge (the provider takes the money) and Finish (the shop
// books the charge: it writes it into its own records). The service may be killed between any two.
//
// If a response is lost, the gateway may ask what became of the request. The service then calls Refuse
// before it says "nothing was done". For example, the attempt with fence 7 is delayed, and the gateway
// asks about it. After Refuse, Begin does nothing for fence 7. A retry with fence 8 may still begin.
type Books struct {
	mu    sync.Mutex
	rows  map[string]*Row // by operation
	facts map[purchase]facts
}

// Attempt is a request that has reached the service, or the gateway's outcome check for one.
type Attempt struct {
	Operation, Key string
	Fence          uint64 // higher for each later attempt
	Purchase       purchase
}

// Row is what is known of an operation: all attempts that have the same Onced-Operation.
type Row struct {
	Open    bool // the work has begun
	Status  int  // the provider's response; 0 until it was asked
	Receipt string

	refusedFence uint64 // attempts up to this fence may not begin the work
	purchase     purchase
	booked       bool // Finish has booked the charge
}

// facts are what really happened to an order (a purchase), under all of its keys. The test compares
// them with the responses that its customer got.
type facts struct {
	begun             []string // keys whose work began
	charges, bookings []string // receipts
}

// transact runs one transaction on the row of an attempt, and on the facts of its order.
func (b *Books) transact(a Attempt, result *Row, do func(*Row, *facts)) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.rows == nil {
		b.rows, b.facts = map[string]*Row{}, map[purchase]facts{}
	}
	if b.rows[a.Operation] == nil {
		b.rows[a.Operation] = new(Row)
	}
	row := b.rows[a.Operation]
	if !row.Open { // once the work has begun, keep its purchase: the gateway's outcome check names none
		row.purchase = a.Purchase
	}
	f := b.facts[row.purchase]
	do(row, &f)
	b.facts[row.purchase], *result = f, *row
	return nil
}

// Begin begins the work, unless the attempt was refused.
func (b *Books) Begin(a Attempt, result *Row) error {
	return b.transact(a, result, func(row *Row, f *facts) {
		if !row.Open && a.Fence > row.refusedFence {
			row.Open, f.begun = true, append(f.begun, a.Key)
		}
	})
}

// Refuse keeps this attempt and earlier ones from beginning. Work that has begun is not affected.
func (b *Books) Refuse(a Attempt, result *Row) error {
	return b.transact(a, result, func(row *Row, _ *facts) { row.refusedFence = max(row.refusedFence, a.Fence) })
}

// Charge charges the card, or declines it. The operation is the provider's idempotency key.
func (b *Books) Charge(a Attempt, result *Row) error {
	return b.transact(a, result, func(row *Row, f *facts) {
		switch {
		case row.Status != 0: // a repeated call gets the first response
		case withPercent(5): // 5% of the charges are declined, at random
			row.Status = http.StatusPaymentRequired
		default:
			row.Status, row.Receipt = http.StatusCreated, fmt.Sprintf(`{"receipt":"%s, charge %d"}`, row.purchase, len(f.charges)+1)
			f.charges = append(f.charges, row.Receipt)
		}
	})
}

// Finish books a charge, once.
func (b *Books) Finish(a Attempt, result *Row) error {
	return b.transact(a, result, func(row *Row, f *facts) {
		if !row.booked && row.Status == http.StatusCreated {
			row.booked, f.bookings = true, append(f.bookings, row.Receipt)
		}
	})
}

func (b *Books) factsOf(p purchase) facts {
	b.mu.Lock()
	defer b.mu.Unlock()
	f := b.facts[p]
	return facts{slices.Clone(f.begun), slices.Clone(f.charges), slices.Clone(f.bookings)}
}
