package fsm

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestACustomerPaysOnce has a customer send one purchase under several keys, in random order, while
// gateways die, cards are declined, and the service fails after it has charged. Duplicates are refused.
func TestACustomerPaysOnce(t *testing.T) {
	for seed := range uint64(500) {
		s := &shop{rig: newRig(t), random: rand.New(rand.NewPCG(seed, 0)), running: map[string]*work{}, charged: map[string]int{}, cancelled: map[string]bool{}, refusedBy: map[string]string{}}
		for range 60 {
			s.now += s.random.Int64N(300)
			s.step(fmt.Sprint("k", s.random.IntN(4)))
		}
		total := 0
		for _, n := range s.charged {
			total += n
		}
		if total > 1+s.allowed {
			t.Fatalf("seed %d: %d charges, and the customer wanted %d: %v\n%s", seed, total, 1+s.allowed, s.charged, s.log)
		}
		s.recount()
	}
}

// shop is the service and its customer. charged counts the charges of each key. refusedBy has the key
// that a refusal has named.
type shop struct {
	*rig
	random    *rand.Rand
	running   map[string]*work
	charged   map[string]int
	cancelled map[string]bool
	refusedBy map[string]string
	allowed   int // further purchases that the customer wanted
	requests  int
	log       string
}

// work is an attempt that was granted.
type work struct {
	fence   uint64
	charged bool
}

func (s *shop) step(k string) {
	w := s.running[k]
	note := func(format string, args ...any) {
		s.log += fmt.Sprintf("%d %s: ", s.now-start, k) + fmt.Sprintf(format, args...) + "\n"
	}
	s.requests++
	request := func(c *Command) { c.RequestId = requestID(fmt.Sprint(s.requests)) }
	switch n := s.random.IntN(10); {
	case n < 4:
		c := buy(k, sameAs("p", 1_000_000, true), ttl(1_000_000), request, block)
		by := s.refusedBy[k]
		if by != "" && n == 0 {
			allowing(by)(c)
		}
		o := s.do(c)
		note("claim, allowing %q: %s", c.Same.Allow, brief(o))
		switch o.Code {
		case Code_SAME_REQUEST:
			s.refusedBy[k] = o.Record.Purchase.SameAs
		case Code_GRANTED:
			s.running[k] = &work{fence: o.Record.Fence}
			if o.Record.Purchase.SameAs != "" && c.Same.Allow != "" {
				s.allowed++
			}
		}
	case n == 4:
		if o := s.do(on(k, cancel("", ttl(1_000_000), request))); o.Code == Code_OK {
			note("cancelled")
			if s.cancelled[k] = true; s.charged[k] > 0 {
				s.Fatalf("a charged key is cancelled\n%s", s.log)
			}
		}
	case w == nil:
	case n < 7 && !w.charged:
		note("charge")
		w.charged = true
		if s.charged[k]++; s.cancelled[k] {
			s.Fatalf("a cancelled key is charged\n%s", s.log)
		}
	case n == 7: // the gateway dies or loses the response, and later the service says what it did
		s.do(on(k, fail(w.fence)))
		note("lost")
	default:
		c := on(k, release(w.fence))
		switch {
		case w.charged:
			c = completeWith(k, w.fence, []int{201, 500}[s.random.IntN(2)])
		case n == 8:
			c = completeWith(k, w.fence, 402)
		}
		note("%v %d %s", c.Kind, c.Response.GetStatus(), brief(s.do(c)))
		delete(s.running, k)
	}
}
