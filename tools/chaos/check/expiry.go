package check

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// Expiries counts the keys of POST /create that clients saw expire: a key created a resource, and was
// free after its TTL, although no operator forgot it.
type Expiries struct {
	Keys int
	// AcrossLeaders is how many of them had a change of leader during their TTL.
	AcrossLeaders int
}

// checkStaysExpired applies ruleStaysExpired to the first resource of a key, and counts the key's expiry:
//
//	0 s   a create gets 201 with the resource r
//	7 s   a read finds the key free                  the key has expired
//	9 s   a retry gets the response with r           the key came back: a finding
//
// Only a 201 can show that, because it has a new id each time. Any other response may be recorded again
// with the same bytes, so those are left to the model.
func (ck *checker) checkStaysExpired(k *keyHistory) {
	created := firstCall(k, func(c *history.Call) bool { return c.Kind == history.Create && c.OK() && foundKeyFree(c) })
	if created == nil {
		return
	}
	follows := func(c, earlier *history.Call) bool { return c.Begin > earlier.End && showsKey(c) }
	gone := firstCall(k, func(c *history.Call) bool { return follows(c, created) && foundKeyFree(c) })
	earliest := ck.earliestExpiry(created.Begin, endOf(created.Begin, shortestTTL(k)))
	if gone == nil || mayBeForgotten(k, created.Begin, gone.End) || gone.End < earliest {
		return // the last is a finding of checkNotEarly
	}
	ck.expired.Keys++
	if ck.leaderChanged(created.End, earliest+ck.Margin) {
		ck.expired.AcrossLeaders++
	}
	for _, c := range k.calls {
		if !follows(c, gone) {
			continue
		}
		ck.examined[ruleStaysExpired]++
		if c.Response.Digest == created.Response.Digest {
			ck.addFinding(ruleStaysExpired, k.key, "an expired key came back at "+c.Node, []*history.Call{created, gone, c}, nil)
			return
		}
	}
}

// showsKey reports whether c was served from the key's current state. A local read may lag, and a
// resource outlives its key.
func showsKey(c *history.Call) bool {
	return (c.Kind == history.Create || c.Kind == history.Get) && Succeeded(c)
}

func firstCall(k *keyHistory, fits func(*history.Call) bool) *history.Call {
	if i := slices.IndexFunc(k.calls, fits); i >= 0 {
		return k.calls[i]
	}
	return nil
}

// leaderChanged reports whether another node was seen to become the leader between two moments.
func (ck *checker) leaderChanged(from, to history.Nano) bool {
	previous := ""
	for _, l := range ck.h.Leaders {
		if l.Node == "" {
			continue
		}
		if previous != "" && l.Node != previous && from < l.At && l.At < to {
			return true
		}
		previous = l.Node
	}
	return false
}
