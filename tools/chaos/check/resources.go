package check

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// resource is what the history shows of one resource. It begins with a create, and ends with a delete, a replace
// or its expiry (lifetime.go). Neither has an exact time, so each has two bounds:
//
//	10 ms   a create gets 201          it was created by 10 ms
//	50 ms   a delete is sent, and gets no response   it may be gone from 50 ms on
//	70 ms   a delete is sent, and gets 204 at 80   it is gone by 80 ms
//
// A delete leaves the key's record in place. So the model of the key (model.go) ignores deletes, and
// thereby demands that a retry creates nothing. The retry gets the original response, unless the delete has erased it.
type resource struct {
	key      *keyHistory
	created  *history.Call // the first 201 that showed it
	original *history.Call // the 201 that was no replay, or nil if that response was lost
	unique   string        // its unique value, if any
	seats    []string      // its values in the late field (field.go)
	replaced *resource     // the one that it replaced, if a client has seen that

	removedFrom history.Nano  // when the first delete or replace that may have had an effect began, or Never
	goneFrom    history.Nano  // removedFrom, or its earliest expiry if that is sooner
	deleted     *history.Call // the first call whose response shows that it has ended, or nil
}

func (r *resource) id() string { return r.created.Response.Resource }

// resources returns the resources whose create got a response, by their id, and also in the order of their keys.
func (ck *checker) resources() (byID map[string]*resource, all []*resource) {
	byID = map[string]*resource{}
	for _, k := range ck.keys {
		for _, c := range k.calls {
			if c.Kind != history.Create || !c.OK() {
				continue
			}
			r := byID[c.Response.Resource]
			if r == nil {
				r = &resource{key: k, created: c, removedFrom: history.Never, goneFrom: history.Never}
				byID[c.Response.Resource], all = r, append(all, r)
			}
			if c.End < r.created.End {
				r.created = c
			}
			if !c.Response.Replayed && (r.original == nil || c.End < r.original.End) {
				r.original = c
			}
			if c.Seats != nil {
				r.seats = c.Seats
			}
			if c.Unique != "" {
				r.unique = c.Unique
			}
		}
	}
	for _, c := range ck.h.Calls {
		if r := byID[c.Resource]; r != nil && c.Kind == history.Delete {
			r.noteRemoval(c, mayHaveDeleted(c))
		} else if r != nil && r.expires() && c.Is("not-found") && c.Begin > r.created.End {
			r.deleted = firstToEnd(r.deleted, c)
		}
		if r := byID[c.Replaces]; r != nil && c.Replaces != "" {
			r.noteRemoval(c, ck.mayHaveReplaced(c))
			if c.OK() && byID[c.Response.Resource] != nil {
				byID[c.Response.Resource].replaced = r
			}
		}
	}
	ck.boundLifetimes(all)
	return byID, all
}

// noteRemoval narrows the bounds of r's end by a delete or a replace of it.
func (r *resource) noteRemoval(c *history.Call, mayHaveEffect bool) {
	if mayHaveEffect {
		r.removedFrom = min(r.removedFrom, c.Begin)
		r.goneFrom = r.removedFrom
	}
	if c.OK() || c.Is(resourceGone) {
		r.deleted = firstToEnd(r.deleted, c)
	}
}

// mayHaveDeleted reports whether a delete may have had an effect. Nodes refuse deletes until all of them know the
// call, and that has none. But an erasing delete also gets a conflict if it is done, and some node has yet to apply it.
func mayHaveDeleted(c *history.Call) bool {
	return c.OK() || c.Ambiguous() && c.Failure != Unsent || c.Erase && c.Is("conflict")
}

// checkResources applies ruleUnique, ruleResources, ruleDeleted, ruleReplace and ruleFollow.
func (ck *checker) checkResources() {
	byID, all := ck.resources()
	ck.checkUnique(all)
	ck.checkLateField(byID, all)
	ck.checkReplaces(byID)
	ck.checkFollowers(byID)
	for _, k := range ck.keys {
		ck.checkErased(k)
	}
	for _, c := range ck.h.Calls {
		switch {
		case c.Ambiguous() || c.Is("overloaded"): // it shows nothing
		case c.Kind == history.Resource && byID[c.Resource] != nil:
			ck.checkRead(byID[c.Resource], c)
		case c.Kind == history.Create && c.OK() && byID[c.Response.Resource] != nil:
			ck.checkExpiresAt(byID[c.Response.Resource], c)
		case c.Is("duplicate-resource") && !c.Response.Replayed: // a replay repeats what was true earlier
			if r := byID[c.Response.Resource]; r != nil && ck.goneDuring(r, c) {
				ck.addFinding(ruleDeleted, c.Of(), "a deleted resource still holds its unique value", []*history.Call{r.created, r.deleted, c}, nil)
			}
		}
	}
}

// checkExpiresAt checks that each response to the create of r shows the same end, and one only if r expires.
func (ck *checker) checkExpiresAt(r *resource, c *history.Call) {
	if c.Response.ExpiresAt != r.expiresAt() || r.expires() != (r.expiresAt() != 0) {
		ck.addFinding(ruleSameBytes, c.Of(), "a response does not show the end of its resource", []*history.Call{r.created, c}, nil)
	}
}

// coexisted reports whether neither of two resources may have ended before the other was created.
func (r *resource) coexisted(other *resource) bool {
	return other.goneFrom > r.created.End && r.goneFrom > other.created.End || r.outlived(other) || other.outlived(r)
}

// checkUnique finds two resources that had the same unique value at the same time.
func (ck *checker) checkUnique(all []*resource) {
	holders := map[history.Key][]*resource{} // by namespace and value
	for _, r := range all {
		ck.examined[ruleUnique]++
		if r.unique == "" {
			continue
		}
		value := history.Key{Namespace: r.created.Namespace, Key: r.unique}
		for _, other := range holders[value] {
			if r.coexisted(other) || r.lostValueTo(other) || other.lostValueTo(r) {
				ck.addFinding(ruleUnique, r.key.key, "two resources have the same unique value", []*history.Call{other.created, r.created}, nil)
			}
		}
		holders[value] = append(holders[value], r)
	}
}

// erased is the problem that a retry of a create gets after an erasing delete.
const erased = "response-not-kept"

// checkErased checks that a response is erased only by an erasing delete, and is then gone from every node. A node
// that lags may still replay it, so only the read-back must show that.
func (ck *checker) checkErased(k *keyHistory) {
	erasures := slices.DeleteFunc(slices.Clone(k.calls), func(c *history.Call) bool { return !c.Erase || !mayHaveDeleted(c) })
	for _, c := range k.calls {
		if c.Kind != history.Create {
			continue
		}
		if c.Is(erased) && !slices.ContainsFunc(erasures, func(e *history.Call) bool { return e.Begin <= c.End }) {
			ck.addFinding(ruleNotLost, k.key, "a response is gone from "+c.Node+", though no delete has erased it", []*history.Call{c}, nil)
		}
		for _, e := range erasures {
			if c.Final && c.OK() && e.OK() && e.End < c.Begin && c.Response.Resource == e.Resource {
				ck.addFinding(ruleDeleted, k.key, "an erased response is still there at "+c.Node, []*history.Call{e, c}, nil)
			}
		}
	}
}

// checkRead checks that a read returns r unchanged while it exists, and 404 afterwards.
func (ck *checker) checkRead(r *resource, read *history.Call) {
	if read.Begin < r.created.End {
		return
	}
	ck.examined[ruleResources]++
	unchanged := read.Response.Status == 200 && read.Response.Digest == r.created.Response.Digest && read.Response.ExpiresAt == r.expiresAt()
	deleted := read.Response.Status == 404 && r.goneFrom <= read.End
	switch {
	case ck.goneDuring(r, read) && !deleted:
		ck.addFinding(ruleDeleted, read.Of(), "a deleted resource is still there at "+read.Node, []*history.Call{r.created, r.deleted, read}, nil)
	case !unchanged && !deleted:
		ck.addFinding(ruleResources, read.Of(), "a created resource is gone, or changed, at "+read.Node, []*history.Call{r.created, read}, nil)
	}
}

// goneDuring reports whether r was certainly gone during all of c, and counts that as a case of ruleDeleted.
//
// A deleted resource can come back in one way, up to release 0.19.0. A node that has not learned the result of a create sends
// its command again, with the same id. If the key has expired or was forgotten by then, that copy creates.
func (ck *checker) goneDuring(r *resource, c *history.Call) bool {
	if r.deleted == nil || r.deleted.End >= c.Begin {
		return false
	}
	stillSent := slices.ContainsFunc(r.key.calls, func(x *history.Call) bool {
		mayHaveMadeIt := x.Kind == history.Create && x.Failure != Unsent && x.Begin <= r.created.End
		return mayHaveMadeIt && (x.Ambiguous() || x.End >= r.goneFrom)
	})
	if stillSent && !r.expires() && r.created.Replaces == "" && ck.mayBeGone(r.key, recordedAt(r.key, r.created.Response.Digest), shortestTTL(r.key), c.End) {
		return false
	}
	ck.examined[ruleDeleted]++
	return true
}
