package check

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// resource is what the history shows of one resource. It begins with a create, and ends with a delete.
// Neither has an exact time, so each has two bounds:
//
//	10 ms   a create is answered with 201          it was created by 10 ms
//	50 ms   a delete is sent, and gets no answer   it may be gone from 50 ms on
//	70 ms   a delete is sent, and gets 204 at 80   it is gone by 80 ms
//
// A delete leaves the key's record as it is. So the model of the key (model.go) ignores deletes, and
// thereby demands that a retry still gets the original response, and creates nothing.
type resource struct {
	key      *keyHistory
	created  *history.Call // the first 201 that showed it
	unique   string        // its unique value, if any
	goneFrom history.Nano  // when the first delete that may have had an effect began, or Never
	deleted  *history.Call // the first delete that was acknowledged, or nil
}

// resources returns the resources whose create was answered, by their id, and also in the order of their keys.
func (j *judgement) resources() (byID map[string]*resource, all []*resource) {
	byID = map[string]*resource{}
	for _, k := range j.keys {
		for _, c := range k.calls {
			if c.Kind != history.Create || !c.OK() {
				continue
			}
			r := byID[c.Answer.Resource]
			if r == nil {
				r = &resource{key: k, created: c, goneFrom: history.Never}
				byID[c.Answer.Resource], all = r, append(all, r)
			}
			if c.End < r.created.End {
				r.created = c
			}
			if c.Unique != "" {
				r.unique = c.Unique
			}
		}
	}
	for _, c := range j.h.Calls {
		r := byID[c.Resource]
		if r == nil || c.Kind != history.Delete {
			continue
		}
		// A refusal has no effect. Nodes refuse deletes until all of them know the call.
		if c.OK() || c.Ambiguous() && c.Failure != Unsent {
			r.goneFrom = min(r.goneFrom, c.Begin)
		}
		if c.OK() && (r.deleted == nil || c.End < r.deleted.End) {
			r.deleted = c
		}
	}
	return byID, all
}

// checkResources applies ruleUnique, ruleResources and ruleDeleted.
func (j *judgement) checkResources() {
	byID, all := j.resources()
	j.checkUnique(all)
	for _, c := range j.h.Calls {
		switch {
		case c.Ambiguous() || c.Is("overloaded"): // it shows nothing
		case c.Kind == history.Resource && byID[c.Resource] != nil:
			j.checkRead(byID[c.Resource], c)
		case c.Is("duplicate-resource") && !c.Answer.Replayed: // a replay repeats what was true earlier
			if r := byID[c.Answer.Resource]; r != nil && j.goneDuring(r, c) {
				j.addFinding(ruleDeleted, c.Of(), "a deleted resource still holds its unique value", []*history.Call{r.created, r.deleted, c}, nil)
			}
		}
	}
}

// checkUnique finds two resources with the same unique value, of which neither may have been deleted
// before the other was created.
func (j *judgement) checkUnique(all []*resource) {
	holders := map[history.Key][]*resource{} // by namespace and value
	for _, r := range all {
		j.examined[ruleUnique]++
		if r.unique == "" {
			continue
		}
		value := history.Key{Namespace: r.created.Namespace, Key: r.unique}
		for _, other := range holders[value] {
			if other.goneFrom > r.created.End && r.goneFrom > other.created.End {
				j.addFinding(ruleUnique, r.key.key, "two resources have the same unique value", []*history.Call{other.created, r.created}, nil)
			}
		}
		holders[value] = append(holders[value], r)
	}
}

// checkRead checks that a read returns r unchanged while it exists, and 404 afterwards.
func (j *judgement) checkRead(r *resource, read *history.Call) {
	if read.Begin < r.created.End {
		return
	}
	j.examined[ruleResources]++
	unchanged := read.Answer.Status == 200 && read.Answer.Digest == r.created.Answer.Digest
	deleted := read.Answer.Status == 404 && r.goneFrom <= read.End
	switch {
	case j.goneDuring(r, read) && !deleted:
		j.addFinding(ruleDeleted, read.Of(), "a deleted resource is still there at "+read.Node, []*history.Call{r.created, r.deleted, read}, nil)
	case !unchanged && !deleted:
		j.addFinding(ruleResources, read.Of(), "a created resource is gone, or changed, at "+read.Node, []*history.Call{r.created, read}, nil)
	}
}

// goneDuring reports whether r was certainly gone during all of c, and counts that as a case of ruleDeleted.
//
// A deleted resource can come back in one way. A node that has not learned the result of a create sends
// its command again, with the same id. If the key has expired or was forgotten by then, that copy creates.
func (j *judgement) goneDuring(r *resource, c *history.Call) bool {
	if r.deleted == nil || r.deleted.End >= c.Begin {
		return false
	}
	stillSent := slices.ContainsFunc(r.key.calls, func(x *history.Call) bool {
		mayHaveMadeIt := x.Kind == history.Create && x.Failure != Unsent && x.Begin <= r.created.End
		return mayHaveMadeIt && (x.Ambiguous() || x.End >= r.goneFrom)
	})
	if stillSent && j.mayBeGone(r.key, recordedAt(r.key, r.created.Answer.Digest), shortestTTL(r.key), c.End) {
		return false
	}
	j.examined[ruleDeleted]++
	return true
}
