//go:build linux

package shop

import (
	"context"
	"fmt"
	"net/rpc"
	"slices"
	"strings"
	"time"
)

// oauth is a shop whose access tokens expire after 4 s. A customer makes one key for an order, gives
// up on a try after 2 s, and renews the token before the next. So many retries have another token
// than the request that was charged. Now and then a forger writes a customer's name into a token, and
// tries to get that customer's recorded response with it.
//
// For each order the service charges a card, and then stores a booking. Orders go to /charges, which
// blocks a key after a lost response, or to /retried, which has on-lapse: retry. There a request may run
// again, and the service itself avoids a second charge, by Onced-Operation. At the end it must hold that
//
//   - no order was charged twice, and each receipt names the charge and booking of its order;
//   - no key was cancelled whose work began, before or after that;
//   - the forger got no replay;
//   - each order has a finalResponse. That is usually the service's: sold (201), declined (402) or
//     failed (500). It may also be a refusal of the gateway: credential-changed, or a blocked key. The
//     customer gives up after three of those, and the summary counts the order as "without a response".
//
// If settled is set, the gateways have settledSettings, and the cluster is also restored from backups.
// The gateways ask the service who the caller is (caller-url), and what became of a lost response
// (settle). They refuse an order that comes again under a new key (same). Then it must also hold that
//
//   - each order is sold or declined: no customer gives up, and none ends with failed;
//   - the forger got nothing but 401 or 503.
type oauth struct {
	*site
	settled   bool
	books     Books
	customers [10]*customer
}

const (
	tokenLife = 4 * time.Second
	tryLength = 2 * time.Second // how long a customer waits for a response

	// Events that the summary of a run counts, beside the responses in request.go.
	renewed   = "a charged order sent again with another token"
	revisited = "a try to cancel a paid order after a restore"
	forged    = "a response to a forged token"
)

// defaultSettings set only the key scope for /charges, so that it has the gateway's other defaults.
const defaultSettings = `
namespace: authorization
routes:
  - {path: /retried, on-lapse: retry}
`

const settledSettings = `
caller-url: /me
caller-id: id
same: [customer, order]
same-then: refuse
routes:
  - {path: /charges, settle: /charges/outcome, unknown: [500], cancel: true}
  - {path: /retried, on-lapse: retry}
`

// planOAuth returns what Run (shop.go) needs to run this shop.
func planOAuth(at *site, settled bool) plan {
	s := &oauth{site: at, settled: settled}
	for i := range s.customers {
		s.customers[i] = &customer{oauth: s, name: fmt.Sprint("customer-", i)}
	}
	backend := rpc.NewServer()
	if err := backend.Register(&s.books); err != nil {
		panic(err) // only if Books had no methods for package rpc
	}
	p := plan{
		customers: len(s.customers), buy: func(ctx context.Context, i int) { s.customers[i].buy(ctx) }, audit: s.audit,
		mustHappen: map[string]int{"a service killed": 5, sold: 1, unauthorized: 1, renewed: 3, forged: 3},
		backend:    backend, settings: defaultSettings, serviceDown: 500 * time.Millisecond, restores: settled,
	}
	if settled {
		p.settings = settledSettings
		p.mustHappen[cancelled], p.mustHappen[restored], p.mustHappen[revisited] = 1, 1, 3
	}
	return p
}

// audit compares what the customers were told with what was charged.
func (s *oauth) audit() (summary string, wrong []string) {
	var orders, charges, twice, withoutResponse int
	for _, c := range s.customers {
		for _, o := range c.orders {
			facts := s.books.factsOf(o.purchase)
			for _, what := range s.violations(o, facts) {
				wrong = append(wrong, fmt.Sprintf("%s: %s\n  %+v\n  %s", o.purchase, what, facts, strings.Join(o.events, "\n  ")))
			}
			orders, charges = orders+1, charges+len(facts.charges)
			if len(facts.charges) > 1 {
				twice++
			}
			if o.finalResponse != sold && o.finalResponse != declined && o.finalResponse != failed {
				withoutResponse++
			}
		}
	}
	return fmt.Sprintf("%d orders, %d charges, %d charged twice, %d without a response", orders, charges, twice, withoutResponse), wrong
}

// violations compares what a customer was told about an order with the facts.
func (s *oauth) violations(o *order, f facts) (all []string) {
	check := func(wrong bool, format string, args ...any) {
		if wrong {
			all = append(all, fmt.Sprintf(format, args...))
		}
	}
	check(len(f.charges) > 1, "it was charged %d times", len(f.charges))
	for _, receipt := range o.receipts {
		check(!slices.Contains(f.charges, receipt) || !slices.Contains(f.bookings, receipt), "the receipt %s has no charge or no booking", receipt)
	}
	check(o.finalResponse == declined && len(f.charges) > 0, "it was declined, and charged")
	for _, key := range o.cancelled {
		check(slices.Contains(f.begun, key), "%s was cancelled, and its work began", key)
	}
	for _, got := range o.forgerResponses {
		harmless := got == noResponse || strings.HasPrefix(got, unauthorized) || strings.HasPrefix(got, "503")
		replayed := got == sold || got == declined || got == failed
		check(replayed || s.settled && !harmless, "a forged token got %s", got)
	}
	check(o.finalResponse == "", "it has no response") // a customer who gave up has the refusal as finalResponse
	check(s.settled && o.finalResponse == failed, "its response is an error, although the service can say what became of it")
	return all
}
