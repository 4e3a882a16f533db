package lossy

import (
	"net/http"
	"slices"
	"sync"
	"time"
	"unique"
)

// GCPercent is the setting of the garbage collector with which a million creates fit into 200 MiB, even
// if their keys have 255 bytes and no planned loss is ever retried.
const GCPercent = 25

// Tally checks one rule: the client must get a final response for every key that it has sent. It is safe
// for concurrent use.
//
// A key is open from its first request until its first final response, whatever takes the responses in
// between: the Plan, a leader fault or the client's timeout. A later request does not open the key again,
// so a client may send a key to two nodes, and drop the slower call.
//
// Once the Plan has taken a 201, only the replay is final. The replay is a later 201 with the same resource
// id, whatever its namespace, token or node.
type Tally struct {
	mu     sync.Mutex
	plan   Plan
	counts Summary // without the keys that are still open

	// Requests are numbered as they arrive. lastServed is the highest number that got a final response
	// before the command ended.
	requests, lastServed int
	endedAt              time.Time // zero while the command runs

	finished  digestSet // the keys that have had a final response
	resources digestSet // the id of every 201 so far

	// The open keys. One whose 201 was lost is in byResource, and every other one is in byKey.
	byResource map[string]*OpenKey
	byKey      map[digest]*OpenKey
	clues

	outage      create // its node fails its key until outageUntil
	outageUntil time.Time
	silent      *create // the request that waits in silence, since silentSince
	silentSince time.Time
}

// NewTally returns a tally without creates.
func NewTally(plan Plan) *Tally {
	return &Tally{
		plan:       plan,
		byResource: map[string]*OpenKey{}, byKey: map[digest]*OpenKey{},
		byData: map[digest]*OpenKey{}, received: map[digest]struct{}{},
	}
}

// CommandEnded notes that the command has ended just now.
func (t *Tally) CommandEnded() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endedAt = time.Now()
}

// Saw reports whether a resource's 201 was passed on to the client, or was lost by the Plan.
func (t *Tally) Saw(resource string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.resources.has(digestOf(resource))
}

// order is what a create asks for.
type order struct {
	Namespace unique.Handle[string] // as the query names it
	Key       string                // empty if the request has none that can be read
	key, data digest                // each with the namespace and the token, which may have a namespace of its own
}

// create is one request to POST /create.
type create struct {
	order
	node   string
	number int
	open   *OpenKey // nil if its key had a final response before
	loss   *loss    // nil unless the Plan takes its response
}

func newCreate(namespace, token, key, data string) *create {
	scoped := func(text string) digest { return digestOf([3]string{namespace, token, text}) }
	return &create{Namespace: unique.Make(namespace), Key: key, key: scoped(key), data: scoped(data)}
}

// OpenKey is a key without a final response.
type OpenKey struct {
	order
	Resource string // empty unless the Plan took its 201
	Instead  string // what replaced that 201
	sequel

	lost     bool // a response is missing, and not only still in flight
	closed   bool
	inFlight int32
	hangUp   *hangUp // nil unless the client itself ended the latest request
}

// hangUp says when a client closed a connection without its response.
type hangUp struct {
	at       time.Time
	requests int // how many had arrived by then
}

// sent notes the arrival of a request, and reports whether its node has an outage for it.
func (t *Tally) sent(c *create) (outage bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requests++
	c.number = t.requests
	if k := t.byKey[c.key]; k != nil {
		c.open, k.resent, k.hangUp = k, true, nil
		k.inFlight++
	} else if c.Key != "" && !t.finished.has(c.key) {
		t.open(c)
	}
	// Behind a load balancer, the connection outlives the client's timeout, so only the retry shows that
	// timeout. A request that follows at once is the same call, sent to two nodes.
	if t.silent != nil && c.key == t.silent.key && time.Since(t.silentSince) > time.Second/2 {
		t.counts.TimedOut = true
	}
	if c.key == t.outage.key && c.node != t.outage.node {
		t.counts.FailedOver = true
	}
	return c.key == t.outage.key && c.node == t.outage.node && time.Now().Before(t.outageUntil)
}

// open gives c a new OpenKey.
func (t *Tally) open(c *create) {
	if c.open != nil {
		c.open.inFlight--
	}
	k := &OpenKey{order: c.order, inFlight: 1, since: c.number}
	k.Key = t.shown(c.Key)
	c.open, t.byKey[c.key] = k, k
	if t.byData[c.data] == nil {
		t.byData[c.data] = k
	}
}

// isFinal reports whether docs/retries.md tells clients not to retry after a status.
func isFinal(status int) bool {
	return !slices.Contains([]int{408, 425, 429, 500, 502, 503, 504}, status)
}

// responded notes a node's final response, for which the client still waits. If it returns a loss, the caller
// must inflict that, and then call missed.
func (t *Tally) responded(c *create, status int, resource string) *loss {
	t.mu.Lock()
	defer t.mu.Unlock()
	if status != http.StatusCreated {
		t.noteRefusal(c, status)
	} else if k := t.byResource[resource]; k != nil {
		t.noteReceived(k.data)
		t.close(k, Replayed)
	} else if l := t.created(c, resource); l != nil {
		return l
	}
	if k := t.byKey[c.key]; k != nil && k.Resource == "" {
		t.close(k, Retried)
	}
	t.finished.add(c.key)
	if c.open != nil {
		c.open.inFlight--
	}
	if t.endedAt.IsZero() {
		t.lastServed = max(t.lastServed, c.number)
	}
	return nil
}

// created notes a 201, and returns its loss or nil. A resource's first 201 can be a replay, if a fault took
// the original response.
func (t *Tally) created(c *create, resource string) *loss {
	if t.resources.has(digestOf(resource)) {
		return nil
	}
	t.resources.add(digestOf(resource))
	t.counts.Creates++
	t.noteSecond(c, resource)
	l := t.plan.lossOf(t.counts.Creates)
	if l == nil {
		t.noteReceived(c.data)
		return nil
	}
	if c.open == nil || c.open.closed || c.open.Resource != "" { // the key was refused before, or has expired
		t.open(c)
	}
	c.loss = l
	k := c.open
	k.Resource, k.sequel, t.byResource[resource] = resource, sequel{since: t.requests}, k
	k.Instead = l.String()
	t.noteLost(k)
	switch {
	case l.outage:
		t.outage, t.outageUntil = *c, time.Now().Add(Outage)
	case l.after == Silence:
		t.silent, t.silentSince = c, time.Now()
	}
	return l
}

// missed notes that c has ended without a final response. hungUp says that the client ended it.
func (t *Tally) missed(c *create, hungUp bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c == t.silent {
		t.silent = nil
	}
	k := c.open
	if k == nil || k.closed || !t.endedAt.IsZero() { // in the last case, c counts as in flight for good
		return
	}
	k.inFlight--
	if hungUp {
		k.hangUp = &hangUp{time.Now(), t.requests}
		if c.loss != nil {
			t.counts.TimedOut, k.Instead = true, "silence, until the client hung up"
		}
	} else if c.loss != nil && c.loss.status == http.StatusGatewayTimeout {
		t.counts.Met504 = true
	}
	t.noteLost(k)
}

// close forgets a key that has got its final response.
func (t *Tally) close(k *OpenKey, reaction Reaction) {
	k.closed, k.sequel = true, sequel{since: k.since} // equal data under another key was another order
	if k.lost {
		t.counts.By[reaction].add(k)
	}
	delete(t.byResource, k.Resource)
	if t.byKey[k.key] == k {
		delete(t.byKey, k.key)
	}
	if t.byData[k.data] == k {
		delete(t.byData, k.data)
	}
}

// claimed counts a claim, which the tally does not check.
func (t *Tally) claimed() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts.Claims++
}

// shown returns a key as the verdict would show it. Once 10,000 keys are open, it leaves out the middle of a
// long key, because 100,000 open keys could take 50 MiB.
func (t *Tally) shown(key string) string {
	if len(t.byKey) < 10_000 || len(key) <= 64 {
		return key
	}
	return key[:30] + "…" + key[len(key)-30:]
}
