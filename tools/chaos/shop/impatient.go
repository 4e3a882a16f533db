//go:build linux

package shop

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// impatient is a shop whose service protects nobody from paying twice. The gateways have to do that
// alone. They refuse a purchase that was made under another key, and let customers cancel keys.
//
// The customers send a purchase again under a new key, pay in two tabs, change the card after it was
// declined, and cancel checkouts. The service charges every request that reaches it, and then
// sometimes responds with 500, too late or not at all. At the end it must hold that
//
//   - each purchase was charged at most once, unless the customer allowed a second time;
//   - it was charged if a customer got a success;
//   - nothing was charged under a key whose cancellation was confirmed, before or after that.
type impatient struct {
	*site
	provider

	salesMu sync.Mutex
	sales   []*sale
}

// gatewayTimeout is how long the gateways wait for the service. It is short, so that many outcomes
// become unknown.
const gatewayTimeout = 2 * time.Second

// planImpatient returns what Run (shop.go) needs to run this shop.
func planImpatient(at *site) plan {
	s := &impatient{site: at}
	return plan{
		customers: 32, buy: func(ctx context.Context, _ int) { s.buy(ctx) }, audit: s.audit,
		mustHappen: map[string]int{
			"a node killed": 1, "a gateway killed": 1, "a service killed": 1, "a gateway paused": 1,
			// Responses that customers must have got (request.go):
			sold: 1, failed: 1, declined: 1, samePurchase: 1, cancelled: 1, completed: 1, blocked: 1,
		},
		backend: &s.provider, serviceDown: 2 * gatewayLease,
		settings: `
namespace: header:X-Customer
key: required
timeout: ` + gatewayTimeout.String() + `
same: [customer, order, amount]
same-then: refuse
routes:
  - {path: /charges, cancel: true}
`,
	}
}

// audit compares what the customers were told with what was charged.
func (s *impatient) audit() (summary string, wrong []string) {
	for _, sale := range s.sales {
		charges := s.chargesFor(sale.purchase)
		report := func(format string, args ...any) {
			wrong = append(wrong, fmt.Sprintf("%s: %s\n  charges: %v\n  %s", sale.purchase, fmt.Sprintf(format, args...), charges, strings.Join(sale.events, "\n  ")))
		}
		if len(charges) > 1+sale.allowed {
			report("it was charged %d times, and a further time was allowed %d times", len(charges), sale.allowed)
		}
		if sale.paid && len(charges) == 0 {
			report("the customer got a success, and nothing was charged")
		}
		for _, key := range sale.cancelled {
			if slices.ContainsFunc(charges, func(c charge) bool { return c.Key == key }) {
				report("%s was cancelled, and charged", key)
			}
		}
	}
	return fmt.Sprintf("%d purchases, %d charges", len(s.sales), s.total()), wrong
}
