package proof

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

// This file has the clients of the shop, and the checks at the end. For each order, the payment provider
// must have one charge, and the shop one booking: its own row about that charge. Order n has the
// amount n, by which both lists name it.

// order plays the client of order n. It sends the order to the gateways in turn until it has got two
// responses. Every fifth client sends it only once, and never retries.
func (p *Proof) order(n int) {
	if n%5 == 0 {
		_ = p.send(0, n)
		return
	}
	for range 2 {
		p.killBefore("received", p.sendUntilFinal(n)) // kills a process, if one is due at this step
	}
	// Some also send the same order under a new key, and cancel another key before they use it.
	// Both requests must be refused.
	if n%5 == 1 {
		cancelled := fmt.Sprint("cancelled-", n)
		p.wantsResponse(n, "/charges", fmt.Sprint("again-", n), orderBody(n), "same-request")
		p.wantsResponse(n, "/.well-known/onced/cancel", cancelled, `{"method":"POST","path":"/charges"}`, "cancelled")
		p.wantsResponse(n, "/charges", cancelled, orderBody(n), "cancelled")
	}
}

func orderBody(n int) string {
	return fmt.Sprintf(`{"order":"%d","amount":%d,"card":"tok_visa"}`, n, n)
}

// sendUntilFinal returns the gateway that gave the final response.
func (p *Proof) sendUntilFinal(n int) (gateway int) {
	gateway = int(p.sent.Load()) // any number that varies, so that orders begin at different gateways
	err := p.retry(func() error {
		gateway = (gateway + 1) % len(p.gateways)
		return p.send(gateway, n)
	})
	if err != nil {
		p.t.Errorf("order %d got no response: %v", n, err)
	}
	return gateway
}

// retry repeats a request until it succeeds. One request may be hit by many kills in a row, so retry
// gives up only if no client at all got a response during eventually.Timeout.
func (p *Proof) retry(try func() error) error {
	responses := func() int {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.responses
	}
	for {
		before := responses()
		if err := eventually.NoError(try); err == nil || responses() == before {
			return err
		}
	}
}

// wantsResponse sends a request until its response has this code.
func (p *Proof) wantsResponse(n int, path, key, body, code string) {
	err := p.retry(func() error {
		res, response, err := p.request(http.MethodPost, p.gateways[n%len(p.gateways)].addr, path, key, body)
		if err == nil && !strings.Contains(string(response), code) {
			err = fmt.Errorf("%s %s", res.Status, response)
		}
		return err
	})
	if err != nil {
		p.t.Errorf("%s under the key %s: %v", path, key, err)
	}
}

// send sends an order once. It returns an error if the response is not final. The test fails if a
// final response differs from earlier ones.
func (p *Proof) send(gateway, n int) error {
	res, body, err := p.request(http.MethodPost, p.gateways[gateway].addr, "/charges", fmt.Sprint("order-", n), orderBody(n))
	if err != nil {
		return err
	}
	response := fmt.Sprintf("%d %s", res.StatusCode, body)
	if res.Header.Get("Idempotency-TTL") == "" { // only recorded responses have it
		return fmt.Errorf("got the response %s", response)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if before, ok := p.response[n]; ok && before != response {
		p.t.Errorf("order %d got %s and then %s", n, before, response)
	}
	p.response[n] = response
	p.responses++
	return nil
}

// request sends a request of the customer.
func (p *Proof) request(method string, to, path, key, body string) (*http.Response, []byte, error) {
	r, err := http.NewRequest(method, "http://"+to+path, strings.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	if key != "" {
		r.Header = http.Header{"Idempotency-Key": {key}, "Prefer": {"wait=10"}, "Content-Type": {"application/json"}}
	}
	if !strings.HasPrefix(path, "/v1/") {
		r.Header.Set("Authorization", "Bearer "+p.shop.Token())
	}
	res, err := (&http.Client{Timeout: eventually.Timeout}).Do(r)
	if err != nil {
		return nil, nil, err
	}
	defer res.Body.Close()
	response, err := io.ReadAll(res.Body)
	return res, response, err
}

// get reads JSON from a program.
func (p *Proof) get(from, path string, into any) {
	p.t.Helper()
	err := eventually.NoError(func() error {
		res, body, err := p.request(http.MethodGet, from, path, "", "")
		if err == nil && res.StatusCode != http.StatusOK {
			err = errors.New(res.Status)
		}
		if err != nil {
			return err
		}
		return json.Unmarshal(body, into)
	})
	if err != nil {
		p.t.Fatalf("GET %s: %v", path, err)
	}
}

// paid returns the ids of the provider's charges, and of those that the shop has booked, by order.
func (p *Proof) paid() (charged, booked map[int][]string) {
	p.t.Helper()
	var lists struct {
		Charges, Bookings []struct {
			ID, Charge string
			Amount     int
		}
	}
	p.get(p.provider.addr, "/charges", &lists)
	p.get(p.shop.Service.addr, "/bookings", &lists)
	charged, booked = map[int][]string{}, map[int][]string{}
	for _, c := range lists.Charges {
		charged[c.Amount] = append(charged[c.Amount], c.ID)
	}
	for _, b := range lists.Bookings {
		booked[b.Amount] = append(booked[b.Amount], b.Charge)
	}
	return charged, booked
}

// wantsAllSettled waits until no key is claimed or unknown. It checks that an order has a record
// exactly if it was charged and booked. Then it retries the orders that have no response yet.
//
// A gateway that has asked about a key in vain for 60 s pauses for another 60 s. So the wait is longer
// by the age of the oldest order.
func (p *Proof) wantsAllSettled(oldest time.Duration) {
	p.t.Helper()
	err := eventually.NoErrorWithin(oldest+eventually.Timeout, func() error {
		var cluster struct {
			Records struct{ Claimed, Unknown int }
		}
		p.get(p.nodes[0].HTTP, "/v1/cluster", &cluster)
		if r := cluster.Records; r.Claimed+r.Unknown > 0 {
			return fmt.Errorf("%d keys are claimed, and of %d the outcome is unknown", r.Claimed, r.Unknown)
		}
		return nil
	})
	if err != nil {
		p.t.Fatal(err)
	}
	recorded := p.recordedKeys()
	charged, booked := p.paid()
	for n := 1; n <= int(p.orders.Load()); n++ {
		if r := recorded[fmt.Sprint("order-", n)]; r != (charged[n] != nil) || r != (booked[n] != nil) {
			p.t.Errorf("order %d is recorded: %v, charged as %s and booked as %s", n, r, charged[n], booked[n])
		}
		if p.response[n] == "" {
			p.sendUntilFinal(n)
		}
	}
}

// recordedKeys returns the keys in the customer's namespace. It learns that from the record of order 1.
func (p *Proof) recordedKeys() map[string]bool {
	type page struct {
		Keys []struct{ Namespace, Key string }
		Next string
	}
	var first page
	if p.get(p.nodes[0].HTTP, "/v1/keys?all_namespaces=true&key=order-1", &first); len(first.Keys) != 1 {
		p.t.Fatalf("the first order has the records %v", first.Keys)
	}
	recorded := map[string]bool{}
	for after, more := "", true; more; more = after != "" {
		var next page
		p.get(p.nodes[0].HTTP, "/v1/keys?limit=1000&namespace="+url.QueryEscape(first.Keys[0].Namespace)+"&after="+after, &next)
		for _, k := range next.Keys {
			recorded[k.Key] = true
		}
		after = next.Next
	}
	return recorded
}

// wantsOneChargeAndBookingEach checks that the provider, the shop and the client have the same
// charge for each order.
func (p *Proof) wantsOneChargeAndBookingEach() {
	p.t.Helper()
	charged, booked := p.paid()
	for n := 1; n <= int(p.orders.Load()); n++ {
		c, b, response := charged[n], booked[n], p.response[n]
		paidOnce := len(c) == 1 && len(b) == 1 && b[0] == c[0]
		hasReceipt := paidOnce && strings.HasPrefix(response, "201 ") && strings.Contains(response, `"id":"`+c[0]+`"`)
		if !hasReceipt {
			p.t.Errorf("order %d is charged as %s, booked as %s, and got the response %s", n, c, b, response)
		}
	}
	if p.t.Failed() {
		p.t.FailNow()
	}
}
