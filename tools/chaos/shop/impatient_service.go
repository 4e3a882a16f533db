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

// This file has the service of the impatient shop (impatient.go), and the payment provider that it
// calls. The service is a process that gets killed. The provider is in the process of the test.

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

// provider charges cards. It does so for every request, and keeps all charges: by these the test
// sees whether a purchase was charged twice.
type provider struct {
	charging sync.Mutex
	charges  map[purchase][]charge
	sum      int // how many charges there are
}

// ServeHTTP records one charge.
func (p *provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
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

func (p *provider) chargesFor(bought purchase) []charge {
	p.charging.Lock()
	defer p.charging.Unlock()
	return slices.Clone(p.charges[bought])
}

func (p *provider) total() int {
	p.charging.Lock()
	defer p.charging.Unlock()
	return p.sum
}

// impatientService knows nothing of idempotency: a request that comes twice is charged twice. At
// random it declines the card, is busy or slow, or fails after it has charged the card.
func impatientService(providerURL string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		c := charge{Key: r.Header.Get("Idempotency-Key")}
		if err != nil || json.Unmarshal(body, &c.purchase) != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		switch {
		case withPercent(5):
			w.WriteHeader(http.StatusPaymentRequired)
			return
		case withPercent(3):
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		case withPercent(3):
			time.Sleep(randomTime(gatewayTimeout, 2*gatewayTimeout)) // the gateway has given up, and the card is charged all the same
		default:
			time.Sleep(randomTime(0, 100*time.Millisecond))
		}
		text, _ := json.Marshal(c) // these values can always be encoded
		res, err := http.Post(providerURL, "application/json", bytes.NewReader(text))
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		res.Body.Close()
		time.Sleep(randomTime(0, 50*time.Millisecond))
		switch {
		case withPercent(10):
			w.WriteHeader(http.StatusInternalServerError)
		case withPercent(3):
			panic(http.ErrAbortHandler)
		default:
			w.WriteHeader(http.StatusCreated)
		}
	})
}
