package client_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
)

// This file plays a timeline in virtual time, with a transport that stands in for the nodes.

// tieBreak separates two events of one instant, whose order the scheduler would decide. For example, a deadline of
// 500 ms would end just as its try looks for a hang, which it does every 100 ms.
const tieBreak = time.Nanosecond

// play makes the calls of tl, and notes in each how it went. Call it within synctest.Test.
func (tl *timeline) play(t *testing.T) {
	nodes := &standIn{phases: tl.phases, began: time.Now(), freeAt: make([]time.Time, tl.size)}
	var addresses []string
	for i := range tl.size {
		addresses = append(addresses, fmt.Sprint("127.0.0.1:", i+1))
	}
	c := dial(t, addresses, func(cfg *client.Config) {
		cfg.HTTPClient, cfg.NodeTimeout = &http.Client{Transport: nodes}, 5*time.Second+tieBreak
	})
	c.BeginAtFirstNode()
	c.SetJitter(chanceOfNow)
	var all sync.WaitGroup
	for _, p := range tl.phases {
		for _, call := range p.calls {
			time.Sleep(call.at - time.Since(nodes.began))
			all.Go(func() { call.failed = call.run(c) != nil })
		}
	}
	all.Wait()
	time.Sleep(time.Minute) // a check for a hang may outlast a short deadline
}

// chanceOfNow returns a number in [0, 1) that depends on the time alone, and not on who has asked before.
func chanceOfNow() float64 { return rand.New(rand.NewPCG(uint64(time.Now().UnixNano()), 0)).Float64() }

type plannedCallKey struct{}

func (call *plannedCall) run(c *client.Client) error {
	ctx := context.WithValue(context.Background(), plannedCallKey{}, call)
	if call.deadline > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, call.deadline+tieBreak)
		defer cancel()
	}
	if call.reads {
		_, err := c.GetResource(ctx, "r")
		return err
	}
	return c.DeleteResource(ctx, "r")
}

// standIn is the transport. After the last phase, in which all nodes work, they stay so.
type standIn struct {
	phases []*phase
	began  time.Time

	mu     sync.Mutex
	freeAt []time.Time // when each busy node will have served its queue
}

func (s *standIn) RoundTrip(r *http.Request) (*http.Response, error) {
	node := int(r.URL.Port()[0] - '1')
	latency := time.Millisecond + time.Duration(chanceOfNow()*1e6) + time.Duration(node)*tieBreak // for probes that leave together
	call, _ := r.Context().Value(plannedCallKey{}).(*plannedCall)
	if call != nil {
		latency = call.latency
	}
	if !strings.HasPrefix(r.URL.Path, "/resources/") {
		call = nil // a probe
	}
	resp, err := s.serve(r, node, call, latency)
	if r.Context().Err() != nil {
		time.Sleep(latency / 100) // the calls at a hung node are given up together: let them go on one by one
		return nil, r.Context().Err()
	}
	return resp, err
}

// serve returns early, with any result, if the context of r ends.
func (s *standIn) serve(r *http.Request, node int, call *plannedCall, latency time.Duration) (*http.Response, error) {
	ctx := r.Context()
	holder.Sleep(ctx, latency)
	p := s.phase()
	for ctx.Err() == nil && (p.nodes[node] == isHung || p.nodes[node] == isLoading && call != nil && call.reads) {
		holder.Sleep(ctx, p.till-time.Since(s.began)+latency)
		p = s.phase()
	}
	is := p.nodes[node]
	cutOff := is == isPartitioned || !p.quorumIs(condition.votes)
	switch {
	case is == isKilled:
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	case is == isOff:
		holder.Sleep(ctx, 2*time.Second)
		return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	case r.URL.Path == "/readyz" && (cutOff || is == isLoading):
		return reply(http.StatusServiceUnavailable, unavailableBody), nil
	case call == nil:
		return reply(http.StatusOK, ""), nil
	case cutOff:
		holder.Sleep(ctx, time.Second)
		resp := reply(http.StatusServiceUnavailable, unavailableBody)
		resp.Header.Set(protocol.CutOffHeader, "true")
		resp.Header.Set("Retry-After", "1")
		return resp, nil
	}
	call.node = node
	if is == isBusy {
		holder.Sleep(ctx, s.enqueue(node, p.pace*time.Duration(len(p.nodes))*6/10))
	}
	if is == isSlow || call.unlucky {
		holder.Sleep(ctx, slowness)
	}
	if call.reads {
		return reply(http.StatusOK, `{"id":"r","data":1}`), nil
	}
	return reply(http.StatusNoContent, ""), nil
}

func (s *standIn) phase() *phase {
	now := time.Since(s.began)
	for _, p := range s.phases {
		if now < p.till {
			return p
		}
	}
	return s.phases[len(s.phases)-1]
}

// enqueue gives a node some work, and returns how long it takes until that is done.
func (s *standIn) enqueue(node int, work time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	takes := max(0, time.Until(s.freeAt[node])) + work
	s.freeAt[node] = time.Now().Add(takes)
	return takes
}

// reply is much cheaper than responding.
func reply(status int, body string) *http.Response {
	return &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}
}
