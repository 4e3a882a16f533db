package proof

import (
	"context"
	"fmt"
	"net/http"
	"sync"

	"github.com/onced/onced/internal/tests/eventually"
)

// meeting is a race between an attempt and the gateway's outcome check. The gateway's
// connection is cut while the attempt waits for the payment provider. So the gateway asks, and the
// service calls the provider again. Now both are about to write the order into the service's
// database, and meet picks the first.
//
// The relays between the processes (relay.go) call detach and hold while Proof.meeting is set:
//
//  1. detach passes the gateway's request, the attempt, on to the service.
//  2. The service calls the provider. hold keeps back the response, and sends meet a channel.
//  3. meet closes cut. detach aborts the gateway's connection, but the attempt goes on.
//  4. The gateway asks. The service calls the provider again, and hold keeps back that response too.
//  5. meet closes the two channels in the chosen order. Each lets one response through.
//
// Whichever is first, the client must get the response that the attempt got.
type meeting struct {
	ctx       context.Context
	operation string             // the name of the order's key, from the header Onced-Operation
	calls     chan chan struct{} // for each response of the provider: close it to deliver that response
	cut       chan struct{}      // closed when the gateway's connection is to be cut
	response  chan string        // the service's response to the attempt
	detached  sync.Once
}

// finisher says who gets the provider's response first.
type finisher string

const (
	theAttempt      finisher = "the attempt"
	theOutcomeCheck finisher = "the outcome check"
	both            finisher = "both"
)

// meet sends an order whose attempt meets the outcome check. No other order may be in flight.
func (p *Proof) meet(first finisher) {
	ctx, cancel := context.WithTimeout(p.t.Context(), eventually.Timeout)
	defer cancel()
	m := &meeting{ctx: ctx, calls: make(chan chan struct{}), cut: make(chan struct{}), response: make(chan string, 1)}
	p.meeting.Store(m)
	defer p.meeting.Store(nil)
	n := int(p.orders.Add(1))
	var client sync.WaitGroup
	defer client.Wait()
	client.Go(func() { p.sendUntilFinal(n) })

	attempt := receive(p, ctx, m.calls, "the attempt's call of the provider")
	close(m.cut)
	outcomeCheck := receive(p, ctx, m.calls, "the outcome check's call of the provider")
	p.meeting.Store(nil) // later calls of the provider are not held
	switch first {
	case theOutcomeCheck:
		close(outcomeCheck)
		receive(p, ctx, p.outcome(m.operation), "the response to the outcome check")
	case both:
		close(outcomeCheck)
	}
	close(attempt)
	response := receive(p, ctx, m.response, "the response to the attempt")
	if first == theAttempt {
		close(outcomeCheck)
	}
	receive(p, ctx, p.outcome(m.operation), "the response to the outcome check")
	client.Wait()
	if response != p.response[n] { // what the client got for order n
		p.t.Errorf("when %s finished first, the attempt got %s, and the client %s", first, response, p.response[n])
	}
}

func receive[T any](p *Proof, ctx context.Context, from chan T, what string) (value T) {
	select {
	case value = <-from:
	case <-ctx.Done():
		p.t.Fatalf("%s did not come", what)
	}
	return value
}

// detach delivers the first attempt over a connection of its own. It then waits for cut, and aborts
// the handler of r, which closes the gateway's connection. For later requests it does nothing.
func (m *meeting) detach(r *http.Request, service string) {
	m.detached.Do(func() {
		m.operation = r.Header.Get("Onced-Operation")
		go func() {
			res, body, err := deliver(r, service)
			if err != nil {
				m.response <- err.Error()
				return
			}
			m.response <- fmt.Sprintf("%d %s", res.StatusCode, body)
		}()
		select {
		case <-m.cut:
		case <-m.ctx.Done():
		}
		panic(http.ErrAbortHandler)
	})
}

// hold delays a response of the provider to the service, until meet releases it.
func (m *meeting) hold() {
	release := make(chan struct{})
	select {
	case m.calls <- release:
	case <-m.ctx.Done():
	}
	select {
	case <-release:
	case <-m.ctx.Done():
	}
}
