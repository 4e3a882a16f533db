package lossy

import "net/http"

// Reaction is what a client did about a lost response. It explains why a key has stayed open.
type Reaction int

// The reactions. Those from Refused to NeverSent fail the test.
const (
	Replayed  Reaction = iota // it sent the key again, and got the replay
	Retried                   // after a loss that was not planned, it sent the key again, and got a final response
	Refused                   // it sent the key again, and got 422
	NewKey                    // the same data followed under another key
	Expired                   // it sent the key again, but after the key's TTL
	Invalid                   // its retry got another error that is final, such as 400
	GaveUp                    // it sent the key again, but stopped before it got a final response
	NeverSent                 // it never sent the key again
	Undecided                 // it was interrupted, or its request was in flight when the command ended
)

// sequel is what followed while a key was open.
type sequel struct {
	since int // only a request with a higher number can be a reaction
	// SecondKey is a key under which the same data followed, and SecondResource is what it stored. That
	// is empty after a 409. If Key had expired before its retry, SecondKey is Key.
	SecondKey, SecondResource string
	Status                    int // for Invalid
	resent, refused, expired  bool
}

func (s sequel) reaction() Reaction {
	switch {
	case s.refused:
		return Refused
	case s.expired:
		return Expired
	case s.SecondKey != "":
		return NewKey
	case s.Status != 0:
		return Invalid
	case s.resent:
		return GaveUp
	}
	return NeverSent
}

// clues connect a request to an open key that it does not name.
type clues struct {
	byData     map[digest]*OpenKey // for each value, the key of the latest loss, or else one that is in flight
	latestLoss *OpenKey
	received   map[digest]struct{} // the data of the client's latest resources, up to maxReceived
}

const maxReceived = 100_000

// followedBy reports whether c can be the client's reaction to k, which may be nil.
func (k *OpenKey) followedBy(c *create) bool { return k != nil && c.number > k.since }

func (t *Tally) noteLost(k *OpenKey) {
	if !k.lost {
		t.counts.Lost++
	}
	k.lost, t.latestLoss = true, k
	if earlier := t.byData[k.data]; earlier == nil || earlier.Resource == "" || k.Resource != "" { // otherwise k may be the new key for earlier
		t.byData[k.data] = k
	}
}

// noteRefusal notes a final response other than 201.
func (t *Tally) noteRefusal(c *create, status int) {
	k := t.byKey[c.key]
	if c.Key == "" { // as in a retry that encodes its body a second time
		k = t.latestLoss
	}
	switch status {
	case http.StatusConflict: // a unique field has prevented a second resource
		t.noteSecond(c, "")
		return
	case http.StatusUnprocessableEntity:
		t.counts.Got422++
		if k.followedBy(c) {
			k.refused = true
		}
		return
	case http.StatusBadRequest:
		t.counts.Got400++
	}
	if k.followedBy(c) {
		k.Status = status
	}
}

// noteSecond looks for an open key that c repeats, although the node took c for a new create.
func (t *Tally) noteSecond(c *create, resource string) {
	if k := t.byKey[c.key]; k.followedBy(c) && k.Resource != "" {
		k.SecondKey, k.SecondResource, k.expired = k.Key, resource, true
	} else if k := t.byData[c.data]; k.followedBy(c) && k.key != c.key && k.SecondKey == "" {
		k.SecondKey, k.SecondResource = t.shown(c.Key), resource
	}
}

func (t *Tally) noteReceived(data digest) {
	if _, seen := t.received[data]; seen {
		t.counts.EqualOrders++
		return
	}
	if len(t.received) == maxReceived {
		clear(t.received)
	}
	t.received[data] = struct{}{}
}
