package check

import "github.com/onced/onced/tools/chaos/history"

// resourceGone is the problem of a replace whose resource has ended.
const resourceGone = "resource-gone"

// mayHaveReplaced reports whether a create may have ended the resource that it names. If a call outlasts its
// key, its response may be that to a second copy of its command, and says nothing about the first.
func (ck *checker) mayHaveReplaced(c *history.Call) bool {
	if c.Ambiguous() {
		return c.Failure != Unsent
	}
	return c.OK() || c.Is(erased) || ck.mayHaveExpired(c.Begin, c.TTL, c.End)
}

// checkReplaces applies ruleReplace. Of racing replaces, at most one wins because no resource has two successors.
// At least one wins because a replace may lose only if something else may have ended the resource.
func (ck *checker) checkReplaces(byID map[string]*resource) {
	winners := map[string]*history.Call{} // by the id that they replaced
	for _, c := range ck.h.Calls {
		if c.Replaces == "" || !c.OK() && !c.IsRecordedRefusal() {
			continue
		}
		ck.examined[ruleReplace]++
		report := func(what string, evidence ...*history.Call) {
			ck.addFinding(ruleReplace, c.Of(), what, append(evidence, c), nil)
		}
		old, winner := byID[c.Replaces], winners[c.Replaces]
		switch {
		case c.OK() && winner != nil && winner.Response.Resource != c.Response.Resource:
			report("two creates have replaced the same resource", winner)
		case c.Is("duplicate-resource") && c.Response.Resource == c.Replaces:
			report("a replace conflicts with the resource that it replaces")
		case old == nil: // no client has seen its create
		case c.OK() && !c.Response.Replayed && ck.goneDuring(old, c):
			report("a resource was replaced after it had ended", old.created, old.deleted)
		case c.Is(resourceGone) && old.goneFrom > c.End:
			report("a replace has lost, though nothing has ended its resource", old.created)
		}
		if c.OK() {
			winners[c.Replaces] = c
		}
	}
}

// lostValueTo reports whether rival got a unique value in between r and the resource from which r took it over.
// Ids are in the order of the commits, so this needs no clock.
func (r *resource) lostValueTo(rival *resource) bool {
	return r.replaced != nil && r.replaced.unique == r.unique && r.replaced.id() < rival.id() && rival.id() < r.id()
}
