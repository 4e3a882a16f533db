//go:build linux

package shop

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"
)

// purchase is what a customer wants to pay for.
type purchase struct {
	Customer string `json:"customer"`
	Order    int    `json:"order"`
	Amount   int    `json:"amount"`
}

func (p purchase) String() string { return fmt.Sprintf("%s, order %d", p.Customer, p.Order) }

// charge is money that was taken from a card.
type charge struct {
	purchase
	Key string `json:"key"` // Idempotency-Key of the request
}

func (c charge) String() string { return c.Key }

// processor charges cards. It does so for every request, and keeps all charges: by these the test
// sees whether a purchase was charged twice.
type processor struct {
	charging sync.Mutex
	charges  map[purchase][]charge
	sum      int // how many charges there are
}

// ServeHTTP implements http.Handler.
func (p *processor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var c charge
	if err := json.NewDecoder(r.Body).Decode(&c); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	p.charging.Lock()
	defer p.charging.Unlock()
	if p.charges == nil {
		p.charges = map[purchase][]charge{}
	}
	p.charges[c.purchase] = append(p.charges[c.purchase], c)
	p.sum++
}

func (p *processor) chargesFor(b purchase) []charge {
	p.charging.Lock()
	defer p.charging.Unlock()
	return slices.Clone(p.charges[b])
}

func (p *processor) total() int {
	p.charging.Lock()
	defer p.charging.Unlock()
	return p.sum
}

// impatientService charges every request that reaches it: it knows nothing of keys, operations and
// fences. cards is the URL of the processor.
func impatientService(cards string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		c := charge{Key: r.Header.Get("Idempotency-Key")}
		if err != nil || json.Unmarshal(body, &c.purchase) != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		switch {
		case happens(5):
			w.WriteHeader(http.StatusPaymentRequired)
			return
		case happens(3):
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		case happens(3):
			time.Sleep(randomTime(gatewayTimeout, 2*gatewayTimeout)) // the gateway has given up, and the card is charged all the same
		default:
			time.Sleep(randomTime(0, 100*time.Millisecond))
		}
		text, _ := json.Marshal(c) // these values can always be encoded
		res, err := http.Post(cards, "application/json", bytes.NewReader(text))
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		res.Body.Close()
		time.Sleep(randomTime(0, 50*time.Millisecond))
		switch {
		case happens(10):
			w.WriteHeader(http.StatusInternalServerError)
		case happens(3):
			panic(http.ErrAbortHandler)
		default:
			w.WriteHeader(http.StatusCreated)
		}
	})
}
