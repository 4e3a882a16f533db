package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
)

// commandCounts are the commands that have reached a node.
type commandCounts struct{ refused, reads atomic.Int64 }

// overload has the node refuse the claims of all keys but "known", with this Retry-After.
func (m *testNode) overload(counts *commandCounts, retryAfter int64) {
	m.put(onCommands(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
		body, _ := io.ReadAll(r.Body)
		c := new(fsm.Command)
		if err := c.UnmarshalVT(body); err != nil {
			m.t.Error(err)
		}
		if c.Kind == fsm.Kind_CLAIM && c.Key != "known" {
			counts.refused.Add(1)
			refusal := *protocol.Overloaded
			refusal.RetryAfter = retryAfter
			refusal.Write(w)
			return
		}
		if c.Kind == fsm.Kind_READ {
			counts.reads.Add(1)
		}
		r = r.Clone(r.Context()) // a link reuses its request
		r.Body = io.NopCloser(bytes.NewReader(body))
		handler.ServeHTTP(w, r)
	}))
}

// connectToAll is connect, but waits until every node is healthy.
func connectToAll(t *testing.T, nodes []*testNode) *Cluster {
	c := connect(t, nodes, defaultTimeout)
	for i := range nodes {
		eventually.True(t, "a node to be healthy", func() bool {
			all := *c.nodes.Load()
			return i < len(all) && all[i].isHealthy()
		})
	}
	return c
}

func (c *Cluster) wantsRefusal(t *testing.T, key string, retryAfter int64) {
	t.Helper()
	_, err := c.Begin(t.Context(), claimOf(key), patience)
	if !errors.Is(err, protocol.Overloaded) || respond.ProblemOf(err).Status != http.StatusServiceUnavailable || respond.ProblemOf(err).RetryAfter != retryAfter {
		t.Fatalf("claim of %s: %v, want a refusal for %d s", key, err, retryAfter)
	}
}

func TestOneOverloadedNodeFailsNoClaimAndIsAvoidedForAWhile(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes, counts := startNodes(t, 3, via, nil), new(commandCounts)
		c := connectToAll(t, nodes)
		nodes[0].overload(counts, 5)
		for i := range 10 {
			c.begin(t, fmt.Sprint(i), fsm.Code_GRANTED)
		}
		if n := counts.refused.Load(); n != 1 {
			t.Errorf("the overloaded node got %d of 10 claims", n)
		}
		time.Sleep(lately)
		c.begin(t, "later", fsm.Code_GRANTED)
		if counts.refused.Load() != 2 {
			t.Error("claims do not return to the first node")
		}
	})
}

func TestWhenAllNodesAreOverloadedAClaimCostsOneTry(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes, counts := startNodes(t, 3, via, nil), make([]commandCounts, 3)
		c := connectToAll(t, nodes)
		grant := c.begin(t, "known", fsm.Code_GRANTED)
		for i, m := range nodes {
			m.overload(&counts[i], 7)
		}
		for i := range 10 {
			time.Sleep(time.Millisecond)
			sentAt := time.Now()
			c.wantsRefusal(t, fmt.Sprint(i), 7)
			if took := time.Since(sentAt); took > 0 {
				t.Errorf("a refusal took %v", took)
			}
		}
		sentAt := time.Now()
		c.propose(t, fsm.Kind_RENEW, "known", grant)
		c.propose(t, fsm.Kind_COMPLETE, "known", grant)
		c.begin(t, "known", fsm.Code_REPLAY)
		if took := time.Since(sentAt); took > 500*time.Millisecond {
			t.Errorf("a renewal, a completion and a replay took %v", took)
		}
		c.Close() // it would look up lost claims
		for i := range counts {
			// The first claim went to each node, and the other nine took turns.
			if refused, reads := counts[i].refused.Load(), counts[i].reads.Load(); refused != 4 || reads > 0 {
				t.Errorf("node %d refused %d claims, and got %d reads", i+1, refused, reads)
			}
		}
	})
}

func TestARefusedClaimIsReleasedIfAnEarlierTryMayHaveBeenGranted(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 3, via, nil)
		c := connectToAll(t, nodes[:2])
		nodes[0].lose()
		nodes[1].overload(new(commandCounts), 2)
		c.wantsRefusal(t, "k", 2)
		eventually.True(t, "the claim to be released", func() bool { return nodes[2].isFree("k") })
	})
}

func TestAClaimFailsOverToANodeThatWasOverloaded(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 3, via, nil)
		c := connectToAll(t, nodes[:2])
		nodes[0].overload(new(commandCounts), 15)
		c.begin(t, "before", fsm.Code_GRANTED)
		nodes[0].put(nil)
		nodes[1].put(unavailable)
		sentAt := time.Now()
		c.begin(t, "after", fsm.Code_GRANTED)
		if took := time.Since(sentAt); took > 500*time.Millisecond {
			t.Errorf("the claim took %v", took)
		}
	})
}

func TestAClaimOutwaitsANodeWithTooManyRequestsInFlight(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c := connectToAll(t, nodes)
		nodes[0].overload(new(commandCounts), 1)
		time.AfterFunc(300*time.Millisecond, func() { nodes[0].put(nil) })
		c.begin(t, "k", fsm.Code_GRANTED)
	})
}

// Other callers send twice as many new keys as the node's gate lets pass.
func TestTheRefusalOfAnOverloadedNodeReachesTheCaller(t *testing.T) {
	t.Parallel()
	eachTransport(t, func(t *testing.T, via transport) {
		nodes := startNodes(t, 1, via, nil)
		c, gate := connectToAll(t, nodes), nodes[0].node.NewKeys()
		ctx, cancel := context.WithCancel(t.Context())
		var others sync.WaitGroup
		defer others.Wait()
		defer cancel()
		others.Go(func() {
			for holder.Sleep(ctx, 20*time.Millisecond) {
				others.Go(func() {
					if ticket, err := gate.Enter(ctx, 1, math.MaxInt32); err == nil { // it uses up the capacity alone
						time.Sleep(40 * time.Millisecond)
						gate.Leave(ticket, true)
					}
				})
			}
		})
		eventually.True(t, "an overload", gate.Overloaded)
		for i := range 50 { // some still pass
			key, sentAt := fmt.Sprint(i), time.Now()
			if _, err := c.Begin(t.Context(), claimOf(key), 0); err != nil {
				p := respond.ProblemOf(err)
				if !p.Is(protocol.Overloaded) || p.RetryAfter < 2 || time.Since(sentAt) > 3*time.Second || nodes[0].record(key) != nil {
					t.Errorf("after %v, the claim got %+v", time.Since(sentAt), p)
				}
				return
			}
		}
		t.Error("no claim was refused")
	})
}
