package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// This file bounds the end of a resource that expires. By the history's clock, it may expire a little early (clock.go),
// or any time later. But its response has its end by the log's clock, and so also the time of its create:
//
//	r has expires_in 2s, and expires at 12:00:02   r exists from 12:00:00 until 12:00:02
//	s has expires_in 1s, and expires at 12:00:02   s was created during r's life, so it cannot have r's unique value
//	t has expires_in 1s, and expires at 12:00:04   r is gone for each call that begins after t was acknowledged

func (r *resource) expires() bool { return r.created.ExpiresIn > 0 }

// expiresAt and createdAt are by the log's clock, for a resource that expires.
func (r *resource) expiresAt() int64 { return r.created.Response.ExpiresAt }

func (r *resource) createdAt() int64 {
	return r.expiresAt() - time.Duration(r.created.ExpiresIn).Milliseconds()
}

// boundLifetimes sets goneFrom and deleted for the resources that expire.
func (ck *checker) boundLifetimes(all []*resource) {
	expiring := slices.DeleteFunc(slices.Clone(all), func(r *resource) bool { return !r.expires() })
	newestFirst := slices.SortedStableFunc(slices.Values(expiring), func(a, b *resource) int { return cmp.Compare(b.createdAt(), a.createdAt()) })
	slices.SortStableFunc(expiring, func(a, b *resource) int { return cmp.Compare(b.expiresAt(), a.expiresAt()) })
	var witness *history.Call // of the creates at or after r's end, the one that was acknowledged first
	for _, r := range expiring {
		for ; len(newestFirst) > 0 && newestFirst[0].createdAt() >= r.expiresAt(); newestFirst = newestFirst[1:] {
			witness = firstToEnd(witness, newestFirst[0].created)
		}
		began := cmp.Or(r.original, r.key.calls[0]).Begin
		r.goneFrom = min(r.goneFrom, ck.earliestExpiry(began, began+r.created.ExpiresIn))
		r.deleted = firstToEnd(r.deleted, witness)
	}
}

// firstToEnd returns the call whose response came first. Either may be nil.
func firstToEnd(a, b *history.Call) *history.Call {
	if a == nil || b != nil && b.End < a.End {
		return b
	}
	return a
}

// outlived reports whether r certainly still existed when later was created, by the log's clock.
func (r *resource) outlived(later *resource) bool {
	return r.expires() && later.expires() && r.id() < later.id() && later.createdAt() < r.expiresAt() && r.removedFrom > later.created.End
}
