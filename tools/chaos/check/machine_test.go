package check

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/tools/chaos/history"
)

var histories = flag.Int("histories", 500, "how many histories the state machine makes, each from its own seed")

// The checker raises no false alarm: in whatever order commands arrive, delayed or
// repeated, the responses of the state machine are valid.
func TestTheStateMachineIsValid(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
	undecided := 0
	for seed := range *histories {
		h := play(t, uint64(seed))
		v := History(t.Context(), h, Options{KeyTimeout: 24 * time.Hour, KeySteps: 40_000, MinCalls: 1})
		undecided += v.Undecided
		for _, f := range v.Findings {
			t.Errorf("seed %d: %s: %s", seed, f.Rule, f.What)
			for _, c := range f.Calls {
				t.Log(c.Line())
			}
		}
		if len(v.Findings) > 0 {
			t.Log("of all these calls:")
			for _, c := range h.Calls {
				t.Log(c.Line())
			}
			return
		}
	}
	if undecided > *histories/10 {
		t.Errorf("the search gave up on %d of %d histories", undecided, *histories)
	}
}

const (
	late          = 150 * time.Millisecond // how late the time of an entry may be
	nodeTimeout   = 10 * time.Second
	clientTimeout = time.Second
	aKey          = "k"
)

// replicas are two state machines with one log and one key. The second may lag behind,
// like a partitioned node.
type replicas struct {
	t       *testing.T
	start   time.Time
	running sync.WaitGroup

	mu            sync.Mutex
	log           []fsm.LogEntry
	first, behind *fsm.Machine
	h             history.History
}

func newReplicas(t *testing.T) *replicas {
	r := &replicas{t: t, start: time.Now(), first: newMachine(t), behind: newMachine(t)}
	r.apply(&fsm.Command{Kind: fsm.Kind_BIND, ClusterId: []byte("cluster"), Nodes: []*fsm.Node{
		{Id: "n1", RaftAddr: "a", Incarnation: make([]byte, 16)},
	}}, 0)
	r.apply(&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.FeatureLevel}, 0)
	return r
}

func newMachine(t *testing.T) *fsm.Machine {
	m, err := fsm.Open(store.NewMem())
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func (r *replicas) now() history.Nano { return history.Span(time.Since(r.start)) }

// apply applies c in a log entry whose time is late.
func (r *replicas) apply(c *fsm.Command, late time.Duration) *fsm.Outcome {
	b, err := c.MarshalVT()
	if err != nil {
		r.t.Error(err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	entry := fsm.LogEntry{Index: uint64(len(r.log)) + 1, Term: 1, Data: fsm.EncodeEntry(time.Now().Add(-late).UnixMilli(), [][]byte{b})}
	r.log = append(r.log, entry)
	applied, err := r.first.Apply([]fsm.LogEntry{entry})
	if err != nil {
		r.t.Error(err)
	}
	o := applied.Outcomes[0][0]
	if o.Code == fsm.Code_REFUSED {
		r.t.Error(o.Reason)
	}
	return o
}

// lookup returns the record, or nil.
func (r *replicas) lookup(m *fsm.Machine) *fsm.Record {
	rec, err := m.Lookup(aKey, aKey)
	if err != nil {
		r.t.Error(err)
	}
	return rec
}

// exchange is one call at a node. Like package cluster, it sends a command again until it
// has a response.
type exchange struct {
	*replicas
	*rand.Rand
}

var errUnavailable = errors.New("no certain response in time")

// pass waits for as long as a message takes.
func (x exchange) pass() {
	d := x.Int64N(int64(20 * time.Millisecond))
	if x.IntN(4) == 0 {
		d += x.Int64N(int64(2 * time.Second))
	}
	time.Sleep(time.Duration(d))
}

func (x exchange) propose(c *fsm.Command) (*fsm.Outcome, error) {
	c.Namespace, c.Key = aKey, aKey
	if c.RequestId == nil {
		c.RequestId = binary.BigEndian.AppendUint64(make([]byte, 8), x.Uint64())
	}
	settles := c.Kind == fsm.Kind_COMPLETE || c.Kind == fsm.Kind_FAIL || c.Kind == fsm.Kind_RESOLVE && !c.Retry
	maybe := false // an earlier copy was applied
	for end := time.Now().Add(nodeTimeout); ; maybe = true {
		x.pass()
		if time.Now().After(end) {
			return nil, errUnavailable
		}
		o := x.apply(c, time.Duration(x.Int64N(int64(late))))
		x.pass()
		switch {
		case x.IntN(3) == 0: // the response is lost
		case maybe && settles && (o.Code == fsm.Code_STALE_FENCE || o.Code == fsm.Code_NOT_FOUND):
			return nil, errUnavailable
		default:
			return o, nil
		}
	}
}

// begin runs a claim or a create, and waits while another claim holds the key.
func (x exchange) begin(c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	for end := time.Now().Add(wait); ; c.RequestId = nil {
		if o := x.replay(c); o != nil {
			return o, nil
		}
		o, err := x.propose(c)
		if err != nil && c.Kind == fsm.Kind_CLAIM {
			x.running.Go(func() { x.abandon(c.RequestId) })
		}
		if err != nil || o.Code != fsm.Code_IN_FLIGHT || time.Now().After(end) {
			return o, err
		}
		x.pass()
	}
}

// replay responds from a state that may be old, if that has a response.
func (x exchange) replay(c *fsm.Command) *fsm.Outcome {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.IntN(8) == 0 {
		if _, err := x.behind.Apply(x.log[:x.IntN(len(x.log)+1)]); err != nil {
			x.t.Error(err)
		}
	}
	rec := x.lookup(x.behind)
	switch {
	case x.IntN(3) > 0, rec == nil, rec.State != fsm.State_COMPLETED, rec.ExpiresAt <= time.Now().Add(time.Second).UnixMilli():
		return nil
	case string(rec.Fingerprint) != string(c.Fingerprint):
		return &fsm.Outcome{Code: fsm.Code_KEY_REUSED}
	}
	return &fsm.Outcome{Code: fsm.Code_REPLAY, Record: rec}
}

// abandon releases the claim that a request without a response may have been granted.
func (x exchange) abandon(request []byte) {
	for {
		o, err := x.propose(&fsm.Command{Kind: fsm.Kind_READ})
		if err != nil {
			continue
		}
		rec := o.Record
		if rec.GetState() == fsm.State_COMPLETED || rec.GetDelivered() || rec.GetFailed() || string(rec.GetRequestId()) != string(request) {
			return
		}
		_, _ = x.propose(&fsm.Command{Kind: fsm.Kind_RELEASE, Fence: rec.Fence, Undelivered: true})
	}
}

// serve handles call like package api. It releases a grant whose client has gone.
func (x exchange) serve(client context.Context, call *history.Call, c *fsm.Command) *history.Response {
	var o *fsm.Outcome
	var err error
	if call.Kind == history.Claim || call.Kind == history.Create {
		o, err = x.begin(c, time.Duration(call.Wait))
	} else {
		o, err = x.propose(c)
	}
	if err != nil {
		return &history.Response{Status: protocol.Unavailable.Status, Problem: protocol.Unavailable.Slug}
	}
	if o.Code == fsm.Code_GRANTED && client.Err() != nil {
		_, _ = x.propose(&fsm.Command{Kind: fsm.Kind_RELEASE, Fence: o.Record.Fence, Undelivered: true})
	}
	if call.Kind == history.Get && o.Code == fsm.Code_OK {
		x.mu.Lock()
		defer x.mu.Unlock()
		if o.Record = x.lookup(x.first); o.Record == nil {
			o.Code = fsm.Code_NOT_FOUND
		}
	}
	return responseOf(call.Kind, o)
}

func responseOf(kind history.Kind, o *fsm.Outcome) *history.Response {
	a := &history.Response{Status: 200, Replayed: o.Code == fsm.Code_REPLAY, Repeated: o.Repeated}
	switch o.Code {
	case fsm.Code_OK, fsm.Code_REPLAY:
	case fsm.Code_GRANTED, fsm.Code_CREATED:
		a.Status = 201
	default:
		p := respond.ProblemOf(respond.ProblemOfOutcome(o))
		return &history.Response{Status: p.Status, Problem: p.Slug}
	}
	if o.Record == nil || kind == history.Renew {
		return a
	}
	a.Digest = cmp.Or(o.Record.ResourceId, string(o.Record.Response.GetBody()))
	if kind == history.Create {
		a.Status, a.Resource = 201, a.Digest
		return a
	}
	a.State = strings.ToLower(o.Record.State.String())
	a.Fence, a.Attempt = o.Record.Fence, int(o.Record.Attempt)
	return a
}

// client is one of several that use the key at the same time.
type client struct {
	exchange
	policy     string
	lease, ttl time.Duration
}

// play has several clients use one key, and returns their history.
func play(t *testing.T, seed uint64) (h *history.History) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplicas(t)
		chance := rand.New(rand.NewPCG(seed, 0))
		policy := []string{history.Retry, history.Block}[chance.IntN(2)]
		lease := []time.Duration{400 * time.Millisecond, time.Second, 3 * time.Second}[chance.IntN(3)]
		ttl := []time.Duration{time.Second, 2 * time.Second, time.Hour}[chance.IntN(3)]
		creates := chance.IntN(4) == 0
		for i := range 3 {
			c := client{exchange{r, rand.New(rand.NewPCG(seed, uint64(i)+1))}, policy, lease, ttl}
			r.running.Go(func() {
				for turn := range 3 {
					c.pass()
					if creates {
						c.call(history.Call{Kind: history.Create, Fingerprint: c.fingerprint()})
					} else {
						c.work(fmt.Sprint(i, turn))
					}
					if seen := c.call(history.Call{Kind: history.Get}); seen.OK() && c.IntN(4) == 0 {
						c.resolveOrForget(seen.Response)
					}
				}
			})
		}
		r.running.Wait()
		h = &r.h
	})
	slices.SortFunc(h.Calls, func(a, b *history.Call) int { return cmp.Compare(a.Begin, b.Begin) })
	return h
}

// fingerprint returns that of the same request in five of six cases.
func (c client) fingerprint() string { return []string{"a", "a", "a", "a", "a", "b"}[c.IntN(6)] }

// work claims the key. If that is granted, it ends the claim in one of all possible ways,
// or not at all.
func (c client) work(attempt string) {
	claim := c.call(history.Call{
		Kind: history.Claim, Fingerprint: c.fingerprint(), AttemptID: attempt, Policy: c.policy, Lease: history.Span(c.lease),
		Wait: history.Span(time.Duration(max(0, c.IntN(6)-3)) * time.Second),
	})
	if claim.Response == nil || claim.Response.Status != 201 {
		return
	}
	fence := claim.Response.Fence
	c.mu.Lock()
	c.h.Effects = append(c.h.Effects, &history.Effect{
		Call: claim.ID, Where: "worker", Namespace: aKey, Key: aKey, Policy: c.policy, Fence: fence, Attempt: claim.Response.Attempt,
		Begin: c.now(), End: c.now(), Result: history.Responded,
	})
	c.mu.Unlock()
	for range c.IntN(3) {
		time.Sleep(c.lease / 3)
		c.call(history.Call{Kind: history.Renew, Fence: fence, Lease: history.Span(c.lease)})
	}
	for range c.IntN(3) { // none: the worker has died
		kind := []history.Kind{history.Complete, history.Complete, history.Release, history.Fail}[c.IntN(4)]
		c.call(history.Call{Kind: kind, Fence: fence})
	}
}

// resolveOrForget acts as an operator on what was seen.
func (c client) resolveOrForget(seen *history.Response) {
	if seen.State == "unknown" {
		c.call(history.Call{Kind: history.Resolve, Fence: seen.Fence, Retry: c.IntN(2) == 0})
		return
	}
	c.call(history.Call{Kind: history.Forget, Fence: seen.Fence, Force: c.IntN(2) == 0})
}

var kinds = map[history.Kind]fsm.Kind{
	history.Claim: fsm.Kind_CLAIM, history.Create: fsm.Kind_CREATE, history.Renew: fsm.Kind_RENEW, history.Complete: fsm.Kind_COMPLETE,
	history.Release: fsm.Kind_RELEASE, history.Fail: fsm.Kind_FAIL, history.Resolve: fsm.Kind_RESOLVE, history.Forget: fsm.Kind_FORGET,
	history.Get: fsm.Kind_READ,
}

// call makes a call, and repeats it up to three times until the outcome is known.
func (c client) call(call history.Call) *history.Call {
	call.Namespace, call.Key, call.TTL = aKey, aKey, history.Span(c.ttl)
	if call.Kind == history.Complete || call.Kind == history.Resolve && !call.Retry {
		call.Sent = fmt.Sprintf("%x", c.Uint64())
	}
	for try := 1; ; try++ {
		one := call
		if c.send(&one); !one.Ambiguous() || try == 4 {
			return &one
		}
	}
}

// send makes one call and waits for its response until the client's timeout.
func (c client) send(call *history.Call) {
	command := &fsm.Command{
		Kind: kinds[call.Kind], Fence: call.Fence, AttemptId: call.AttemptID, Fingerprint: []byte(call.Fingerprint),
		Lease: time.Duration(call.Lease).Milliseconds(), Ttl: c.ttl.Milliseconds(), Retry: call.Retry, Force: call.Force,
	}
	if call.Policy == history.Block {
		command.OnLapse = fsm.OnLapse_BLOCK
	}
	switch {
	case call.Kind == history.Claim:
		command.Surface = fsm.Surface_SURFACE_KEYS
	case call.Kind == history.Create:
		command.Surface, command.Resource = fsm.Surface_SURFACE_CREATE, fsm.NewResource([]byte("{}"))
	case call.Sent != "":
		command.Response = fsm.NewResponse(200, nil, []byte(call.Sent))
	}
	c.mu.Lock()
	c.h.Calls = append(c.h.Calls, call)
	call.ID = uint64(len(c.h.Calls))
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout+time.Duration(call.Wait))
	defer cancel()
	node := exchange{c.replicas, rand.New(rand.NewPCG(c.Uint64(), 0))}
	response := make(chan *history.Response, 1)
	call.Begin, call.End = c.now(), history.Never
	c.running.Go(func() { response <- node.serve(ctx, call, command) })
	select {
	case call.Response = <-response:
		call.End = c.now()
	case <-ctx.Done():
	}
}
