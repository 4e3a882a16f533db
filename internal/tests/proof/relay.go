package proof

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
)

// The programs talk through relays: proxies in the test that can hold a message.
//
//	gateway --toNode--> node
//	gateway --toService--> service --toProvider--> payment provider
//
// toNode, toService and toProvider each start a relay, and return its address. They pass two hooks to
// p.relay: one runs before a request is delivered, the other before its response is. The hooks call
// p.killBefore with the step that comes next, such as "arrive" (steps in proof.go lists them). If a kill
// is due there, killBefore kills a process and returns which: "gateway" or "service", for example.
//
// gateway is the index of the gateway that uses the relay. A hook drops a message by a panic.

// toNode relays the commands of a gateway to the node at this address.
func (p *Proof) toNode(gateway int, node string) string {
	killBefore := func(step string, r *http.Request) {
		if r.URL.Path == "/v1/commands" {
			p.killBefore(step, gateway)
		}
	}
	return p.relay(node, func(r *http.Request) { killBefore("command", r) }, func(r *http.Request, _ http.Header) { killBefore("commit", r) })
}

// toService relays the charges of a gateway, and its outcome checks.
//
// While p.losing is set, the requests and responses of charges are counted together. Of every 8, one is
// dropped, and one becomes a 502. The gateway then has to ask the service for the outcome.
//
// If the gateway is killed just before a charge arrives, the relay holds the charge. It delivers it once
// the service has responded to an outcome check for it with something other than "pending". So the service
// gets a request whose outcome it has reported already.
func (p *Proof) toService(gateway int) string {
	maybeLose := func() {
		if !p.losing.Load() {
			return
		}
		switch p.sent.Add(1) % 8 {
		case 0:
			panic(http.ErrAbortHandler)
		case 3:
			panic(errBadGateway)
		}
	}
	return p.relay(p.shop.Service.addr, func(r *http.Request) {
		p.awaitService()
		operation := r.Header.Get("Onced-Operation")
		switch r.URL.Path {
		case "/charges/outcome":
			p.killBefore("ask", gateway)
		case "/charges":
			p.gatewayByOperation.Store(operation, gateway)
			if m := p.meeting.Load(); m != nil {
				// The test stages a race between this charge and its outcome check (meeting.go).
				m.detach(r, p.shop.Service.addr)
			}
			if p.killBefore("arrive", gateway) == "gateway" {
				p.awaitOutcome(operation)
			}
			maybeLose()
		}
	}, func(r *http.Request, response http.Header) {
		switch r.URL.Path {
		case "/charges":
			p.killBefore("response", gateway)
			maybeLose()
		case "/charges/outcome":
			if response.Get("Onced-Outcome") != "pending" {
				p.markLearned(r.Header.Get("Onced-Operation"))
			}
			p.killBefore("tell", gateway)
		}
	})
}

// toProvider relays the service's calls to the payment provider. If the service is killed before a
// call, the relay holds that call until the restarted service has reported the order's outcome. So the
// provider gets a late call from a dead process.
func (p *Proof) toProvider() string {
	return p.relay(p.provider.addr, func(r *http.Request) {
		operation := r.Header.Get("Idempotency-Key")
		if p.killBefore("call", p.gatewayOf(operation)) == "service" {
			p.awaitOutcome(operation)
		}
	}, func(r *http.Request, _ http.Header) {
		if m := p.meeting.Load(); m != nil {
			m.hold() // the staged race decides who gets its response first (meeting.go)
		}
		p.Before("charged", r.Header.Get("Idempotency-Key")) // killBefore, with the gateway of this operation
	})
}

// awaitService holds a request while the service restarts. Otherwise retries would take CPU time
// from it, and the pauses between the gateway's outcome checks would grow.
func (p *Proof) awaitService() {
	p.mu.Lock()
	restarted := p.serviceRestarted
	p.mu.Unlock()
	if restarted != nil {
		<-restarted
	}
}

// outcome returns a channel that is closed when onced has learned the outcome of the operation.
func (p *Proof) outcome(operation string) chan struct{} {
	learned, _ := p.outcomes.LoadOrStore(operation, make(chan struct{}))
	return learned.(chan struct{})
}

func (p *Proof) markLearned(operation string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-p.outcome(operation):
	default:
		close(p.outcome(operation))
	}
}

func (p *Proof) awaitOutcome(operation string) {
	select {
	case <-p.outcome(operation):
	case <-p.t.Context().Done():
	}
}

// network uses a new connection for each request, so that net/http never resends one.
var network = &http.Transport{DisableKeepAlives: true, DisableCompression: true}

// errBadGateway makes a relay respond with 502, if before or after panics with it.
var errBadGateway = errors.New("bad gateway")

// relay returns the address of a proxy for a program. It delivers requests even if their sender is
// dead. It calls before and after around each request; if there is no response, it closes the
// connection.
func (p *Proof) relay(to string, before func(*http.Request), after func(*http.Request, http.Header)) string {
	relay := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			switch cause := recover(); cause {
			case nil:
			case errBadGateway:
				w.WriteHeader(http.StatusBadGateway)
			default:
				panic(cause)
			}
		}()
		body, err := io.ReadAll(r.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		r = r.Clone(context.WithoutCancel(r.Context()))
		r.Body, r.ContentLength, r.TransferEncoding = io.NopCloser(bytes.NewReader(body)), int64(len(body)), nil
		r.Header.Del("Upgrade") // so that each command of a gateway is a request
		before(r)
		res, body, err := deliver(r, to)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		after(r, res.Header)
		res.Header.Del("Connection")
		maps.Copy(w.Header(), res.Header)
		w.WriteHeader(res.StatusCode)
		_, _ = w.Write(body)
	}))
	p.t.Cleanup(relay.Close)
	return relay.Listener.Addr().String()
}

// deliver sends a request on to a program, and returns the whole response.
func deliver(r *http.Request, to string) (*http.Response, []byte, error) {
	r.URL.Scheme, r.URL.Host = "http", to
	if r.ContentLength == 0 {
		r.Body = nil // otherwise net/http sends chunks
	}
	res, err := network.RoundTrip(r)
	if err != nil {
		return nil, nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return res, body, err
}
