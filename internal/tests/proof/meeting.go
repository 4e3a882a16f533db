package proof

import (
	"context"
	"fmt"
	"net/http"
	"sync"

	"github.com/onced/onced/internal/tests/eventually"
)

// meeting is a race between an attempt and the gateway's question about its outcome. The gateway's
// connection is cut while the attempt waits for the card processor. So the gateway asks, and the
// service calls the processor again. Now both are about to write the order into the service's
// database, and meet picks the first.
//
// The relays between the processes (relay.go) call detach and hold while Proof.meeting is set:
//
//  1. detach passes the gateway's request, the attempt, on to the service.
//  2. The service calls the processor. hold keeps back the answer, and sends meet a channel.
//  3. meet closes cut. detach aborts the gateway's connection, but the attempt goes on.
//  4. The gateway asks. The service calls the processor again, and hold keeps back that answer too.
//  5. meet closes the two channels in the chosen order. Each lets one answer through.
//
// Whichever is first, the client must get the answer that the attempt got.
type meeting struct {
	ctx       context.Context
	operation string             // the name of the order's key, from the header Onced-Operation
	calls     chan chan struct{} // for each answer of the processor: close it to deliver that answer
	cut       chan struct{}      // closed when the gateway's connection is to be cut
	answer    chan string        // the service's answer to the attempt
	detached  sync.Once
}

// finisher says who gets the processor's answer first.
type finisher string

const (
	theAttempt  finisher = "the attempt"
	theQuestion finisher = "the question"
	both        finisher = "both"
)

// meet sends an order whose attempt meets the question. No other order may be in flight.
func (p *Proof) meet(first finisher) {
	ctx, cancel := context.WithTimeout(p.t.Context(), eventually.Timeout)
	defer cancel()
	m := &meeting{ctx: ctx, calls: make(chan chan struct{}), cut: make(chan struct{}), answer: make(chan string, 1)}
	p.meeting.Store(m)
	defer p.meeting.Store(nil)
	n := int(p.orders.Add(1))
	var client sync.WaitGroup
	defer client.Wait()
	client.Go(func() { p.sendUntilAnswered(n) })

	attempt := receive(p, ctx, m.calls, "the attempt's call of the processor")
	close(m.cut)
	question := receive(p, ctx, m.calls, "the question's call of the processor")
	p.meeting.Store(nil) // later calls of the processor are not held
	switch first {
	case theQuestion:
		close(question)
		receive(p, ctx, p.outcome(m.operation), "the answer to the question")
	case both:
		close(question)
	}
	close(attempt)
	answer := receive(p, ctx, m.answer, "the answer to the attempt")
	if first == theAttempt {
		close(question)
	}
	receive(p, ctx, p.outcome(m.operation), "the answer to the question")
	client.Wait()
	if answer != p.answer[n] { // what the client got for order n
		p.t.Errorf("when %s finished first, the attempt was answered %s, and the client %s", first, answer, p.answer[n])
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
				m.answer <- err.Error()
				return
			}
			m.answer <- fmt.Sprintf("%d %s", res.StatusCode, body)
		}()
		select {
		case <-m.cut:
		case <-m.ctx.Done():
		}
		panic(http.ErrAbortHandler)
	})
}

// hold delays an answer of the processor to the service, until meet releases it.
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
