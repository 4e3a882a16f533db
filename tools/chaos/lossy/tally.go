package lossy

import (
	"hash/maphash"
	"net/http"
	"sync"
	"unique"
)

// loseEvery makes the creates 1, 11, 21 and so on lose their first 201.
const loseEvery = 10

// GCPercent is the setting of the garbage collector with which a million creates fit into 200 MiB, even
// if their keys have 255 bytes and no lost response is ever retried.
const GCPercent = 25

// Tally chooses the responses to lose, and notes what follows each. It is safe for concurrent use.
//
// One fact makes the client right about a lost response: a later 201 has the same resource id. Only a
// replay can have that id, wherever the request has its key, and whatever its namespace, token or node.
// Keys and data are compared only to explain a loss that no replay has followed.
type Tally struct {
	mu        sync.Mutex
	resources map[digest]struct{} // the id of every 201 so far
	lost      int
	replayed  Group

	// The losses without a replay so far. byKey and byData have the latest loss for each value.
	byResource    map[string]*Loss
	byKey, byData map[digest]*Loss

	// equalOrders counts the resources that the client has received after another one with equal data.
	// received has the data of its latest resources, up to maxReceived.
	equalOrders int
	received    map[digest]struct{}
}

// NewTally returns a tally without creates.
func NewTally() *Tally {
	return &Tally{
		resources: map[digest]struct{}{}, received: map[digest]struct{}{},
		byResource: map[string]*Loss{}, byKey: map[digest]*Loss{}, byData: map[digest]*Loss{},
	}
}

// digest stands for a text, to save memory. Two of a million collide once in 37 million runs.
type digest uint64

var seed = maphash.MakeSeed()

// create is one request to POST /create.
type create struct {
	Namespace unique.Handle[string] // as the query names it
	Key       string
	key, data digest // each with the namespace and the token, which may have a namespace of its own
	follows   int    // how many responses were lost before this request arrived
}

func newCreate(namespace, token, key, data string) *create {
	scoped := func(text string) digest { return digest(maphash.Comparable(seed, [3]string{namespace, token, text})) }
	return &create{Namespace: unique.Make(namespace), Key: key, key: scoped(key), data: scoped(data)}
}

// Loss is a create whose first 201 was lost.
type Loss struct {
	create
	Resource string
	// SecondKey is a key under which the same data followed, and SecondResource is what it stored. That
	// is empty after a 409. If Key had expired before its retry, SecondKey is Key.
	SecondKey, SecondResource string

	number          int // from 1
	resent, refused bool
	expired         bool // SecondKey is Key
}

// followedBy reports whether c can be the client's reaction to l, which may be nil.
func (l *Loss) followedBy(c *create) bool { return l != nil && c.follows >= l.number }

// sent notes the arrival of a request.
func (t *Tally) sent(c *create) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c.follows = t.lost
	if l := t.byKey[c.key]; l != nil {
		l.resent = true
	}
}

// responded notes the node's response to c. It returns the way to lose that response, or nil.
func (t *Tally) responded(c *create, status int, resource string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch status {
	case http.StatusCreated:
		return t.created(c, resource)
	case http.StatusConflict: // a unique field has prevented a second resource
		t.noteSecond(c, "")
	case http.StatusUnprocessableEntity:
		if l := t.byKey[c.key]; l.followedBy(c) {
			l.refused = true
		}
	}
	return nil
}

// created notes a 201. A resource's first 201 can be a replay, if a fault took the original response.
func (t *Tally) created(c *create, resource string) error {
	if l := t.byResource[resource]; l != nil {
		t.settle(l)
		return nil
	}
	id := digest(maphash.String(seed, resource))
	if _, seen := t.resources[id]; seen {
		return nil
	}
	t.resources[id] = struct{}{}
	t.noteSecond(c, resource)
	if len(t.resources)%loseEvery != 1 {
		t.noteReceived(c.data)
		return nil
	}
	t.lost++
	l := &Loss{create: *c, Resource: resource, number: t.lost}
	l.Key = t.shown(c.Key)
	t.byResource[resource], t.byKey[c.key], t.byData[c.data] = l, l, l
	if t.lost%2 == 1 {
		return errHangUp
	}
	return errGatewayTimeout
}

// settle counts a loss as replayed, and forgets it.
func (t *Tally) settle(l *Loss) {
	l.SecondKey, l.SecondResource = "", "" // that was another order
	t.replayed.add(l)
	t.noteReceived(l.data)
	delete(t.byResource, l.Resource)
	if t.byKey[l.key] == l {
		delete(t.byKey, l.key)
	}
	if t.byData[l.data] == l {
		delete(t.byData, l.data)
	}
}

// noteSecond looks for a loss that c repeats, although the node took c for a new create.
func (t *Tally) noteSecond(c *create, resource string) {
	if l := t.byKey[c.key]; l.followedBy(c) {
		l.SecondKey, l.SecondResource, l.expired = l.Key, resource, true
	} else if l := t.byData[c.data]; l.followedBy(c) && l.SecondKey == "" {
		l.SecondKey, l.SecondResource = t.shown(c.Key), resource
	}
}

// shown returns a key as the verdict would show it. Once 10,000 losses lack their replay, it leaves out the
// middle of a long key, because the keys of 100,000 such losses could take 50 MiB.
func (t *Tally) shown(key string) string {
	if len(t.byResource) < 10_000 || len(key) <= 64 {
		return key
	}
	return key[:30] + "…" + key[len(key)-30:]
}

const maxReceived = 100_000

func (t *Tally) noteReceived(data digest) {
	if _, seen := t.received[data]; seen {
		t.equalOrders++
		return
	}
	if len(t.received) == maxReceived {
		clear(t.received)
	}
	t.received[data] = struct{}{}
}
