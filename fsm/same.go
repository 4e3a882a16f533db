package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
)

// A customer may send the same purchase under another key: an app restarts, or there is a second
// tab. So a claim can name its purchase by a hash (Command.Same). It is then compared with all
// earlier requests of its namespace for that purchase. The order of the log decides: of two claims
// that come at the same time through two gateways, exactly one is the earlier.
//
// An earlier request "counts" while it makes later ones duplicates: while it runs, while its
// outcome is unknown, and for some time after its end (Same.Within). A duplicate is granted with a
// warning, or refused if Same.Refuse is set.
//
// A refusal names the earlier request by its operation id, a hash of its key. If the customer wants
// a second purchase, the client sends the claim again, with that id in Same.Allow.
//
// For example, k1 to k4 are keys for one purchase. Duplicates are refused, and Within is 10 minutes:
//
//	12:00  k1 is granted: there is no earlier request
//	12:01  k2 is refused, as k1 is running. The refusal is recorded, and replayed to retries of k2
//	12:02  k1 gets a 201. It counts until 12:12
//	12:03  k3 is refused, too
//	12:05  k2 comes again and allows a second purchase beside k1. k2 is granted
//	12:06  k3 comes again and also names k1. It is refused: it must name k2, the latest now
//	12:07  k2 gets a 402. After a 4xx nothing was purchased, so k2 no longer counts
//	12:13  k4 is granted
//
// Each purchase has a list of the requests that may count (SameRequests). A completed request stays
// in it until its record expires, because each later claim brings its own Within.

// maxSame is the maximum length of the list of a purchase; see leastNeeded for what is dropped.
// Refused requests are not in the list, so it only gets long if duplicates are granted.
const maxSame = 16

// WaitForEarlier is the Same.Allow of a gateway's claim that can wait. While the earlier request is
// undecided, such a claim gets SAME_REQUEST without a record, and nothing is stored. The gateway sends it
// again until the earlier request has ended: after a declined card it is granted, and after a charge
// refused.
const WaitForEarlier = "wait"

// SameAs returns the key of the earlier request for the same purchase, or the zero Key. A record does
// not know its namespace, so the caller gives it.
func (x *Record) SameAs(namespace string) Key {
	if x.GetPurchase().GetSameAs() == "" {
		return Key{}
	}
	return Key{namespace, x.Purchase.SameAs}
}

// claimCompleted handles a claim of a completed key, usually with a replay. The exception is a key
// that was refused as a duplicate. If the claim allows the operation that the refusal named, the
// client wants a second purchase, and the claim is decided again.
func (t *transaction) claimCompleted(s slot, c *Command) (*Outcome, error) {
	switch {
	case s.rec.Withheld != Withheld_AS_SAME: // not a refused duplicate: replay it
	case c.Same.GetAllow() == s.rec.SameAs(s.namespace).Operation(): // a second purchase on purpose
		return t.grantUnlessOtherToken(s, c, t.grantUnlessDuplicate)
	case bytes.Equal(s.rec.RequestId, c.RequestId): // a copy of the claim that was refused
		return &Outcome{Code: Code_SAME_REQUEST, Record: s.rec}, nil
	}
	return t.replay(s)
}

// grantUnlessDuplicate grants c the first claim of its key, or refuses it as a duplicate. s has no
// record yet, or that of a refusal.
func (t *transaction) grantUnlessDuplicate(s slot, c *Command) (*Outcome, error) {
	earlier, err := t.findEarlier(s, c)
	if err != nil {
		return nil, err
	}
	if earlier != nil && c.Same.Refuse && c.Same.Allow != earlier.Key.Operation() {
		if c.Same.Allow == WaitForEarlier && c.Surface == Surface_SURFACE_GATEWAY && t.undecided(earlier.Record) {
			return &Outcome{Code: Code_SAME_REQUEST}, nil
		}
		s.rec = t.completedRecord(c, sameResponse(earlier)) // the refusal is the key's recorded response
		s.rec.Withheld = Withheld_AS_SAME                   // Withheld says why a completed request has not run
		s.rec.Purchase = &Purchase{SameAs: earlier.Key.Key}
		return &Outcome{Code: Code_SAME_REQUEST, Record: s.rec}, t.save(s)
	}
	s.rec = t.grant(c, nil)
	if earlier != nil {
		s.rec.Purchase.SameAs = earlier.Key.Key
	}
	return &Outcome{Code: Code_GRANTED, Record: s.rec}, t.save(s)
}

// undecided reports whether a request will get its result without an operator: it is in flight, or an
// outcome check will resolve it. Any other unknown outcome may last for the whole ttl. Its duplicate gets
// the refusal, which tells the customer how to buy anyway.
func (t *transaction) undecided(rec *Record) bool {
	if rec.State == State_CLAIMED {
		return t.meta.FeatureLevel >= PaymentLevel
	}
	return t.meta.FeatureLevel >= DeleteLevel && rec.blocked() && rec.Origin.GetSettles()
}

// findEarlier returns the latest request that makes c a duplicate, or nil. It skips c's own key, and
// requests that ended Within ago or earlier. A client that names the result in Same.Allow also overrides
// all earlier ones. Otherwise it would be refused again for each.
func (t *transaction) findEarlier(s slot, c *Command) (*Held, error) {
	if len(c.Same.GetPurchase()) == 0 {
		return nil, nil
	}
	t.keyBuffer = appendPurchaseKey(t.keyBuffer[:0], s.namespace, c.Same.Purchase)
	list, err := readStored[SameRequests](t.batch, t.keyBuffer)
	if err != nil {
		return nil, err
	}
	for _, r := range slices.Backward(list.GetRequests()) {
		if r.Key == s.key || r.EndedAt != 0 && r.EndedAt+c.Same.Within <= t.meta.Time {
			continue
		}
		rec, err := readStored[Record](t.batch, appendName(nil, tableRecord, s.namespace, r.Key))
		if err != nil {
			return nil, err
		}
		if rec = rec.AsOf(t.meta.Time); rec != nil { // otherwise it has expired, and is not removed yet
			return &Held{Key{s.namespace, r.Key}, rec}, nil
		}
	}
	return nil, nil
}

// listing is the entry of a record in the list of its purchase. It is empty if the record is in
// none.
type listing struct {
	purchase string // its hash
	fence    uint64 // of the first grant for the purchase under this key; it orders the list
	endedAt  int64  // 0 while it runs, or if its outcome is unknown
}

func (x *Record) listing() listing {
	if len(x.GetPurchase().GetId()) == 0 {
		return listing{}
	}
	return listing{string(x.Purchase.Id), x.Purchase.Fence, x.CompletedAt}
}

// updateListing replaces s.was.listing, the listing of the record as it is stored, by entry.
func (t *transaction) updateListing(s slot, entry listing) error {
	if s.was.listing == entry {
		return nil
	}
	if was := s.was.listing.purchase; was != "" && was != entry.purchase { // it leaves that list
		if err := t.setListing(s, listing{purchase: was}); err != nil {
			return err
		}
	}
	if entry.purchase == "" {
		return nil
	}
	return t.setListing(s, entry)
}

// setListing replaces the entry of s in the list of entry.purchase. If entry.fence is 0, it
// only removes s from that list.
func (t *transaction) setListing(s slot, entry listing) error {
	t.keyBuffer = appendPurchaseKey(t.keyBuffer[:0], s.namespace, []byte(entry.purchase))
	list, err := readStored[SameRequests](t.batch, t.keyBuffer)
	if err != nil {
		return err
	}
	requests := slices.DeleteFunc(list.GetRequests(), func(r *SameRequest) bool { return r.Key == s.key })
	if entry.fence != 0 {
		requests = append(requests, &SameRequest{Key: s.key, Fence: entry.fence, EndedAt: entry.endedAt})
		slices.SortFunc(requests, func(a, b *SameRequest) int { return cmp.Compare(a.Fence, b.Fence) })
	}
	if len(requests) > maxSame {
		drop := leastNeeded(requests)
		requests = slices.Delete(requests, drop, drop+1)
	}
	if len(requests) == 0 {
		t.batch.Delete(t.keyBuffer)
	} else {
		t.put(t.keyBuffer, &SameRequests{Requests: requests})
	}
	return nil
}

// leastNeeded returns the index of the request that ended first, because that is the first that
// stops counting. If none has ended, it returns that of the earliest.
func leastNeeded(requests []*SameRequest) (least int) {
	for i, r := range requests {
		if first := requests[least].EndedAt; r.EndedAt != 0 && (first == 0 || r.EndedAt < first) {
			least = i
		}
	}
	return least
}

// SameLater returns the keys of the later requests for the purchase of rec. namespace is that of rec.
// It leaves out requests that certainly purchased nothing, such as refused ones.
func (m *Machine) SameLater(namespace string, rec *Record) ([]Key, error) {
	at := rec.listing()
	if at.purchase == "" {
		return nil, nil
	}
	list, err := readStored[SameRequests](m.store, appendPurchaseKey(nil, namespace, rec.Purchase.Id))
	if err != nil {
		return nil, fmt.Errorf("look up requests for the same purchase: %w", err)
	}
	var later []Key
	for _, r := range list.GetRequests() {
		if r.Fence > at.fence {
			later = append(later, Key{namespace, r.Key})
		}
	}
	return later, nil
}
