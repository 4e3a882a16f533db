package check

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// This file applies ruleUnique to the field that is added late (history.LateField), whose values are seats.
// The history shows the field's state only through the operator's calls:
//
//	1 s   the add is acknowledged               from here on, two new resources never share a seat
//	3 s   a list of duplicates says "complete"  from here on, a new resource shares no seat with an older one either
//	8 s   a removal is sent                     both promises may have ended
//
// A node with the field in its --unique keeps the second promise at all times. The one exception, a field that an
// upgrade or a salvage has left in the state "checking", does not occur in a run.

// periods are times during which the field certainly had some state. Each key is the end of one, and its value the begin.
type periods map[history.Nano]history.Nano

// cover reports whether one period includes all the time from begin to end.
func (p periods) cover(begin, end history.Nano) bool {
	for until, from := range p {
		if from < begin && end < until {
			return true
		}
	}
	return false
}

// periodsAfter returns the periods from each call that shows a state until the next removal that may end it.
func (ck *checker) periodsAfter(showsState func(*history.Call) bool) periods {
	var removals []*history.Call
	for _, c := range ck.h.Calls {
		if c.Kind == history.RemoveField && (c.OK() || c.Ambiguous() && c.Failure != Unsent) {
			removals = append(removals, c)
		}
	}
	all := periods{}
	for _, seen := range ck.h.Calls {
		if !seen.OK() || !showsState(seen) {
			continue
		}
		until := history.Never
		for _, removal := range removals {
			appliedBy := removal.End
			if removal.Ambiguous() {
				appliedBy = removal.Begin + longestSent
			}
			if appliedBy >= seen.Begin {
				until = min(until, removal.Begin)
			}
		}
		if from, known := all[until]; !known || seen.End < from {
			all[until] = seen.End
		}
	}
	return all
}

func showsEnforced(c *history.Call) bool {
	return c.Kind == history.AddField || c.Kind == history.Duplicates
}

func showsComplete(c *history.Call) bool {
	return c.OK() && c.Response.Page != nil && c.Response.Page.Complete
}

// isFinalList reports whether c has listed all duplicates, after the load had ended.
func isFinalList(c *history.Call) bool {
	return c.Final && showsComplete(c) && c.Response.Page.Next == ""
}

// lateField is what the history shows of the field and its values.
type lateField struct {
	*checker
	enforced, complete periods
	resources          map[string]*resource   // by id
	seats              []string               // in the order of their first holders
	holders            map[string][]*resource // by seat
}

func (ck *checker) checkLateField(byID map[string]*resource, all []*resource) {
	f := &lateField{
		checker: ck, enforced: ck.periodsAfter(showsEnforced), complete: ck.periodsAfter(showsComplete),
		resources: byID, holders: map[string][]*resource{},
	}
	for _, r := range all {
		for _, seat := range slices.Compact(slices.Sorted(slices.Values(r.seats))) {
			if f.holders[seat] == nil {
				f.seats = append(f.seats, seat)
			}
			for _, other := range f.holders[seat] {
				f.checkShared(seat, other, r)
			}
			f.holders[seat] = append(f.holders[seat], r)
		}
	}
	for _, c := range ck.h.Calls {
		if c.Kind == history.Search {
			f.checkSearch(c)
		} else if isFinalList(c) {
			f.checkList(c)
		}
	}
}

func (f *lateField) report(what string, calls ...*history.Call) {
	f.addFinding(ruleUnique, calls[len(calls)-1].Of(), what, calls, nil)
}

// checkShared checks two resources with the same seat.
func (f *lateField) checkShared(seat string, a, b *resource) {
	bothNew := a.original != nil && b.original != nil &&
		f.enforced.cover(min(a.original.Begin, b.original.Begin), max(a.original.End, b.original.End))
	if a.coexisted(b) && (bothNew || !f.mayJoin(a, b) && !f.mayJoin(b, a)) {
		f.report("two resources have the value "+seat+" in a field that was unique by then", a.created, b.created)
	}
}

// mayJoin reports whether r may have been created after older, and without a check against it.
func (f *lateField) mayJoin(r, older *resource) bool {
	if older.original != nil && r.created.End < older.original.Begin {
		return false
	}
	c := r.original
	return c == nil || !c.Flagged && !f.complete.cover(c.Begin, c.End)
}

// checkSearch checks a search in any state of the field: until the field is complete, a node may delay or refuse a
// search, but it may not claim that no resource has the seat.
func (f *lateField) checkSearch(c *history.Call) {
	if c.Is("bad-request") && f.enforced.cover(c.Begin, c.End) {
		f.report("a search is refused as if its field were not unique", c)
	}
	if !c.OK() || len(c.Seats) != 1 {
		return
	}
	f.examined[ruleUnique]++
	seat := c.Seats[0]
	living := f.living(seat, c)
	switch found := f.resources[c.Response.Resource]; {
	case c.Response.Resource == "" && len(living) > 0:
		f.report("a search finds nothing, though a resource has the value "+seat, living[0].created, c)
	case found != nil && !slices.Contains(found.seats, seat):
		f.report("a search finds a resource without the value "+seat, found.created, c)
	case found != nil && f.goneDuring(found, c):
		f.report("a search finds a deleted resource", found.created, found.deleted, c)
	}
}

// living returns the resources with a seat that certainly existed during all of c.
func (f *lateField) living(seat string, c *history.Call) []*resource {
	return slices.DeleteFunc(slices.Clone(f.holders[seat]), func(r *resource) bool { return r.created.End >= c.Begin || r.goneFrom <= c.End })
}

// checkList compares the final list of duplicates with the resources. The list may also name resources
// that no client has seen, because their creates got no response.
func (f *lateField) checkList(c *history.Call) {
	listed := map[history.Duplicate]bool{}
	for _, d := range c.Response.Page.Duplicates {
		f.examined[ruleUnique]++
		listed[d] = true
		r, owner := f.resources[d.ID], f.resources[d.Of]
		if r != nil && owner != nil && (r == owner || !slices.ContainsFunc(r.seats, func(seat string) bool { return slices.Contains(owner.seats, seat) })) {
			f.report(d.ID+" is listed as a duplicate of "+d.Of+", and is none", r.created, owner.created, c)
		}
		for _, named := range []*resource{r, owner} {
			if named != nil && f.goneDuring(named, c) {
				f.report("the list of duplicates names a deleted resource", named.created, named.deleted, c)
			}
		}
	}
	for _, seat := range f.seats {
		living := f.living(seat, c)
		if len(living) < 2 {
			continue
		}
		ownsSeat := func(d history.Duplicate) bool { // all other holders are listed as duplicates of d.Of
			owner := f.resources[d.Of]
			return (owner == nil || slices.Contains(owner.seats, seat)) && !slices.ContainsFunc(living, func(r *resource) bool {
				return r != owner && !listed[history.Duplicate{ID: r.id(), Of: d.Of}]
			})
		}
		if !slices.ContainsFunc(c.Response.Page.Duplicates, ownsSeat) {
			var calls []*history.Call
			for _, r := range living {
				calls = append(calls, r.created)
			}
			f.report("the list of duplicates lacks a resource with the value "+seat, append(calls, c)...)
		}
	}
}
