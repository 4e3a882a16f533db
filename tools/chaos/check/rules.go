package check

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// The rules for the whole history. The model (model.go) can only say that no order of the calls on a
// key explains their responses. Each rule here names what went wrong.
//
// The history has each call with its times and its response, and each effect: work that was done
// under a claim. A digest is the hash of a response. Final calls read the keys back after the load.
// The upstream is the service behind the gateway. A purchase is what a client buys, perhaps under
// several keys. Of() is the key of a call or effect, with its namespace. Package history explains
// all fields.
//
// Each check below applies one rule, and counts in ck.examined what it has looked at. A check with a
// keyHistory runs once for each key, whose calls are ordered by their begin. ruleLinearizable has no
// check here: linear.go applies it, with the model. resources.go applies the rules for resources,
// with field.go, lifetime.go, replace.go and follow.go. expiry.go applies ruleStaysExpired, quorum.go ruleQuorum,
// batch.go ruleBatchOrder, and library.go ruleLibrary. clock.go says
// how much earlier than promised a record or a lease may expire, because clocks differ or step.
//
// Often it is unknown when something happened within a call. A rule then assumes the times that
// excuse the cluster, so that each finding is a broken promise.
const (
	ruleLinearizable = "linearizable"
	ruleOneRun       = "one-run-per-claim"
	ruleBlockOnce    = "block-runs-once"
	ruleSameBytes    = "same-bytes"
	ruleNotEarly     = "nothing-ends-early"
	ruleStaysExpired = "expired-stays-expired"
	ruleNotLost      = "nothing-lost"
	ruleLocalReads   = "local-reads"
	ruleFences       = "fences-grow"
	ruleNamespaces   = "namespaces"
	ruleResources    = "resources"
	ruleUnique       = "unique-fields"
	ruleDeleted      = "deleted-stays-deleted"
	ruleReplace      = "one-replace-wins"
	ruleBatchOrder   = "earlier-line-wins"
	ruleFollow       = "followers-miss-nothing"
	ruleHashes       = "equal-state"
	rulePurchases    = "one-purchase"
	ruleCancelled    = "cancelled-never-runs"
	ruleLibrary      = "library-results"
	ruleQuorum       = "needs-quorum"
)

// allRules states each rule for the report, whose reader knows only the README. The words in
// parentheses say what Rule.Examined counts.
var allRules = []struct{ name, says string }{
	{ruleLinearizable, "a single server that handles one request at a time could have given the same responses (requests)"},
	{ruleLibrary, "the Go library returns the data that the application sent, and reports no conflict for a new key (calls)"},
	{ruleQuorum, "a leader that is partitioned from its peers acknowledges no new key until the partition is healed (new keys sent to it)"},
	{ruleOneRun, "a request runs only after the cluster has allowed it, and once for each such permission (runs)"},
	{ruleBlockOnce, "on a route that blocks retries after an unknown outcome, a request runs only once, unless its key expires or an operator allows a retry (runs)"},
	{ruleSameBytes, "until a key expires, every retry gets the original response, byte for byte (responses)"},
	{ruleNotEarly, "no key expires before its TTL, and no running request loses its key early (expiries)"},
	{ruleStaysExpired, "an expired key of POST /create does not come back (responses after an expiry)"},
	{ruleNotLost, "at the end, every node has the response of each key that has not expired (responses read back)"},
	{ruleLocalReads, "a node that reads a key without asking the leader may be behind, but shows nothing that was never stored (reads)"},
	{ruleFences, "a request that starts later gets a higher fencing token, so a database can refuse an outdated writer (tokens)"},
	{ruleNamespaces, "no client gets the response of another key, or of another caller (responses)"},
	{ruleResources, "a created resource can be read unchanged at every node, until it is deleted or replaced, or expires (reads)"},
	{ruleUnique, "no new resource has another's value in a unique field, such as email. If the field was added late, searches and the list of duplicates cover the older resources too (resources, searches and duplicates)"},
	{ruleDeleted, "a resource that was deleted or replaced, or has expired, stays gone, and its unique value can be used again (requests after its end)"},
	{ruleReplace, "of the creates that replace a resource during its life, exactly one succeeds, unless their unique values are taken (replaces)"},
	{ruleBatchOrder, "of two creates in a batch with the same key or unique value, the earlier one wins (resources that batches have created)"},
	{ruleFollow, "a client that follows new resources from a cursor, at any node, gets each lasting resource once and in order (pages)"},
	{ruleHashes, "at the end, all nodes store the same data (nodes' checksums)"},
	{rulePurchases, "a purchase that is sent under several keys is charged once, unless its client asks for a second one (runs)"},
	{ruleCancelled, "a cancelled request never runs, and a request that has started cannot be cancelled (cancellations)"},
}

// checkOneRun applies ruleOneRun: each effect needs a grant of its own. And if a gateway responds as
// if it had run a request, there must be an effect.
func (ck *checker) checkOneRun() {
	type grant struct {
		history.Key
		fence uint64
	}
	byGrant := map[grant]*history.Effect{}
	byCall := map[uint64]*history.Effect{}
	for _, e := range ck.h.Effects {
		ck.examined[ruleOneRun]++
		c := ck.byID[e.Call]
		granted := grant{e.Of(), e.Fence}
		asked := c != nil && c.Of() == e.Of() && (c.Kind == history.Claim || c.Kind == history.Gateway)
		switch {
		case byGrant[granted] != nil:
			ck.addFinding(ruleOneRun, e.Of(), fmt.Sprintf("the claim with fence %d ran twice", e.Fence), ck.callsOf(byGrant[granted], e), []*history.Effect{byGrant[granted], e})
		case e.Where == upstream && byCall[e.Call] != nil:
			ck.addFinding(ruleOneRun, e.Of(), "one request reached the upstream twice", ck.callsOf(e), []*history.Effect{byCall[e.Call], e})
		case !asked:
			ck.addFinding(ruleOneRun, e.Of(), "work was done that no call asked for", ck.callsOf(e), []*history.Effect{e})
		case c.Kind == history.Claim && (c.Response == nil || c.Response.Fence != e.Fence):
			ck.addFinding(ruleOneRun, e.Of(), "work was done without a claim granted", ck.callsOf(e), []*history.Effect{e})
		case c.End < e.Begin && c.Kind == history.Gateway:
			ck.addFinding(ruleOneRun, e.Of(), "work was done after its request got a response", ck.callsOf(e), []*history.Effect{e})
		}
		byGrant[granted], byCall[e.Call] = e, e
	}
	for _, c := range ck.h.Calls {
		if c.Kind != history.Gateway || c.Response == nil || c.Response.Problem != "" || c.Response.Replayed {
			continue
		}
		ck.examined[ruleOneRun]++
		if e := byCall[c.ID]; e == nil || e.Where != upstream {
			ck.addFinding(ruleOneRun, c.Of(), "a request got a response as if it had run, and did not reach the upstream", []*history.Call{c}, nil)
		}
	}
}

// checkPurchases applies rulePurchases: one purchase must not be charged under two keys, unless its
// client allowed that. All work counts as a charge, except work that was declined.
//
// The check need not excuse a purchase that was freed. The test's clients (package
// load) free none after a charge, and none expires within a run, unless the clock steps.
func (ck *checker) checkPurchases() {
	type purchase struct{ namespace, name string }
	made := map[purchase]*history.Effect{}
	for _, e := range sortedByFence(ck.h.Effects) {
		c := ck.byID[e.Call]
		if c == nil || c.Purchase == "" || e.Result == history.Declined {
			continue
		}
		ck.examined[rulePurchases]++
		bought := purchase{c.Namespace, c.Purchase}
		if first := made[bought]; first != nil && first.Of() != e.Of() && !ck.bothAllowed(first, e) && !ck.expiredByStep(ck.byID[first.Call], e.Begin) {
			ck.addFinding(rulePurchases, e.Of(), "it was purchased a second time, under another key", ck.callsOf(first, e), []*history.Effect{first, e})
		}
		made[bought] = e
	}
}

func sortedByFence(effects []*history.Effect) []*history.Effect {
	return slices.SortedStableFunc(slices.Values(effects), func(a, b *history.Effect) int { return cmp.Compare(a.Fence, b.Fence) })
}

// checkCancellations applies ruleCancelled, with both policies: a cancelled key must have no effect.
// Work that was declined does not count, but it says nothing about an earlier attempt:
//
//	attempt 1 begins its work, and dies
//	attempt 2 is declined, and releases the key
//	the key is cancelled: that is a finding
//
// The check need not excuse a key that was freed. The test's clients never forget or
// resolve a key that they cancel, and none expires within a run, unless the clock steps.
func (ck *checker) checkCancellations() {
	begun := map[history.Key]*history.Effect{}
	for _, e := range ck.h.Effects {
		if e.Result != history.Declined {
			begun[e.Of()] = e
		}
	}
	for _, c := range ck.h.Calls {
		if c.Kind != history.Cancel || !c.OK() {
			continue
		}
		ck.examined[ruleCancelled]++
		if e := begun[c.Of()]; e != nil && !ck.expiredByStep(c, e.Begin) && !ck.expiredByStep(ck.byID[e.Call], c.End) {
			ck.addFinding(ruleCancelled, c.Of(), "its work began, and it was cancelled", append(ck.callsOf(e), c), []*history.Effect{e})
		}
	}
}

// bothAllowed reports whether a client wanted both purchases. It shows that with Call.Allow, which names
// the earlier purchase. second has the higher fence, so usually its call has Allow. But a claim whose
// response was lost is granted again with a new fence, and that can reverse the order. With keys k and l:
//
//	k is granted fence 1, and the response is lost
//	l names k in Allow, and is granted fence 2
//	k's claim is sent again, and is granted fence 3 as attempt 2
//
// Here first is the effect of l, and second that of k. So the Allow is on the call of first.
func (ck *checker) bothAllowed(first, second *history.Effect) bool {
	if ck.byID[second.Call].Allow != "" {
		return true
	}
	sum := sha256.Sum256([]byte(cmp.Or(second.Namespace, "default") + "\x00" + second.Key))
	operation := hex.EncodeToString(sum[:16]) // as fsm.Key.Operation: the id by which Allow names second's key
	grantedAgain := second.Attempt > 1
	allowsBesideSecond := func(c *history.Call) bool { return c.Allow == operation }
	return grantedAgain && ck.byID[first.Call].Allow != "" && slices.ContainsFunc(ck.h.Calls, allowsBesideSecond)
}

func (ck *checker) callsOf(effects ...*history.Effect) (calls []*history.Call) {
	for _, e := range effects {
		if c := ck.byID[e.Call]; c != nil && !slices.Contains(calls, c) {
			calls = append(calls, c)
		}
	}
	return calls
}

// checkBlockOnce applies ruleBlockOnce: if the work of two grants was done, the record must have ended
// between them, or somebody let the key run again. Grants are ordered by fence, and not by the time
// of their work, since the first request may have been delayed.
func (ck *checker) checkBlockOnce(k *keyHistory) {
	effects := sortedByFence(k.effects)
	for i, second := range effects {
		if second.Policy != history.Block {
			continue
		}
		ck.examined[ruleBlockOnce]++
		if i == 0 {
			continue
		}
		first := effects[i-1]
		if first.Policy != history.Block || first.Fence == second.Fence || first.Result == history.Declined {
			continue
		}
		// granted is the earliest moment at which the first claim may have been granted.
		ttl, granted := history.Nano(0), first.Begin
		if c := ck.byID[first.Call]; c != nil {
			ttl, granted = c.TTL, min(granted, c.Begin)
		}
		if ck.mayHaveExpired(granted, ttl, second.Begin) || mayRunAgain(k, granted, second.Begin) {
			continue
		}
		ck.addFinding(ruleBlockOnce, k.key, "it ran twice, and nothing let it run again", ck.callsOf(first, second), []*history.Effect{first, second})
	}
}

// mayRunAgain reports whether a call that lets the key run again may have taken effect between two
// moments.
func mayRunAgain(k *keyHistory, from, to history.Nano) bool {
	return slices.ContainsFunc(k.calls, func(c *history.Call) bool {
		frees := c.Kind == history.Forget || c.Kind == history.Release || c.Kind == history.Resolve && c.Retry
		return frees && mayTakeEffect(c, from, to)
	})
}

// mayTakeEffect reports whether c may have taken effect between two moments.
func mayTakeEffect(c *history.Call, from, to history.Nano) bool {
	return (c.OK() || c.Ambiguous()) && c.Begin <= to && c.End >= from
}

// sighting is a completed response that a client saw for the key.
type sighting struct {
	call   *history.Call
	digest string
}

func sightings(k *keyHistory) (all []sighting) {
	for _, c := range k.calls {
		if c.Response == nil || c.Response.Digest == "" || c.Kind == history.Resource {
			continue
		}
		all = append(all, sighting{c, c.Response.Digest})
	}
	return all
}

// shortestTTL returns the shortest retention that a call on the key asked for.
func shortestTTL(k *keyHistory) history.Nano {
	ttl := history.Never
	for _, c := range k.calls {
		if c.TTL > 0 {
			ttl = min(ttl, c.TTL)
		}
	}
	return ttl
}

// endOf returns from plus span. Both may be Never.
func endOf(from, span history.Nano) history.Nano {
	if span >= history.Never-from {
		return history.Never
	}
	return from + span
}

// recordedAt returns the earliest moment at which the response with that digest may have been
// recorded.
func recordedAt(k *keyHistory, digest string) history.Nano {
	made := history.Never
	for _, c := range k.calls {
		first := c.Kind == history.Create && c.Response != nil && !c.Response.Replayed && c.Response.Digest == digest
		if first || c.Sent == digest {
			made = min(made, c.Begin)
		}
	}
	for _, e := range k.effects {
		if e.Digest == digest {
			made = min(made, e.Begin)
		}
	}
	// A 409 has the same bytes if it is recorded again after its key has expired. So a client may have seen it before made.
	seenEarlier := slices.ContainsFunc(k.calls, func(c *history.Call) bool {
		return c.IsRecordedRefusal() && c.Response.Digest == digest && c.End < made
	})
	if made == history.Never || seenEarlier { // a call without a response made it
		made = k.calls[0].Begin
	}
	return made
}

// mayBeForgotten reports whether an operator may have forgotten the record between two
// moments.
func mayBeForgotten(k *keyHistory, from, to history.Nano) bool {
	return slices.ContainsFunc(k.calls, func(c *history.Call) bool { return c.Kind == history.Forget && mayTakeEffect(c, from, to) })
}

// mayBeGone reports whether a record that was made at one moment may have expired, or been
// forgotten, by a later one.
func (ck *checker) mayBeGone(k *keyHistory, made, ttl, by history.Nano) bool {
	return ck.mayHaveExpired(made, ttl, by) || mayBeForgotten(k, made, by)
}

// checkSameBytes applies ruleSameBytes. A key may only have two different responses if the record
// of one had ended, by expiry or by an operator, before the other was recorded.
//
// Usually the later call sees the newer response. It may see the older one if both calls were in
// flight at the same time, or if it got its response from a node that did not know the newer one yet.
func (ck *checker) checkSameBytes(k *keyHistory) {
	all, ttl := sightings(k), shortestTTL(k)
	ck.examined[ruleSameBytes] += len(all)
	made := map[string]history.Nano{} // by digest: the earliest moment at which it may have been recorded
	for _, s := range all {
		if _, ok := made[s.digest]; !ok {
			made[s.digest] = recordedAt(k, s.digest)
		}
	}
	// mayReplace reports whether b's response may have been recorded after a's record had ended.
	mayReplace := func(a, b sighting) bool { return ck.mayBeGone(k, made[a.digest], ttl, b.call.End) }
	// outdated reports whether later may come from a node that did not know the newer response yet.
	// A local read may lag. And a partitioned node misses a forget, and replays the old response.
	outdated := func(later sighting) bool {
		mayLag := later.call.Kind == history.GetLocal && !later.call.Final
		return mayLag || later.call.Response.Replayed && mayBeForgotten(k, made[later.digest], later.call.End)
	}
	for i, later := range all {
		for _, earlier := range all[:i] {
			if earlier.digest == later.digest {
				continue
			}
			if mayReplace(earlier, later) { // the later call saw the newer response
				continue
			}
			overlap := earlier.call.End >= later.call.Begin
			if mayReplace(later, earlier) && (overlap || outdated(later)) { // it saw the older one, and may do so
				continue
			}
			ck.addFinding(ruleSameBytes, k.key, "two responses differ within the retention", []*history.Call{earlier.call, later.call}, nil)
			return
		}
	}
}

// checkNotEarly applies ruleNotEarly: if a response shows that the key was free, no earlier response may
// show a record or a lease that must still have been there.
func (ck *checker) checkNotEarly(k *keyHistory) {
	for i, c := range k.calls {
		if !foundKeyFree(c) || c.Kind == history.GetLocal {
			continue
		}
		wasHeld := func(before *history.Call) bool {
			return before.End < c.Begin && (showsResponse(before) || before.IsNewGrant())
		}
		if !slices.ContainsFunc(k.calls[:i], wasHeld) {
			continue // a new key
		}
		ck.examined[ruleNotEarly]++
		for _, before := range k.calls[:i] {
			if wasHeld(before) && ck.endedEarly(k, before, c) {
				break
			}
		}
	}
}

// foundKeyFree reports whether the response to c shows that no record or lease held the key.
func foundKeyFree(c *history.Call) bool {
	switch {
	case c.Response == nil:
		return false
	case c.Response.Problem != "":
		return c.Is("key-unknown")
	case c.Response.Replayed:
		return false
	case c.Kind == history.Create:
		return !c.Response.Repeated
	}
	return c.IsNewGrant()
}

// showsResponse reports whether c's result shows that the key had a recorded response.
func showsResponse(c *history.Call) bool {
	if c.Response == nil || c.Response.Problem != "" && !c.IsRecordedRefusal() {
		return false
	}
	firstAtGateway := c.Kind == history.Gateway && !c.Response.Replayed // the gateway may have failed to record it
	return c.Response.Digest != "" && c.Kind != history.Resource && !firstAtGateway
}

// endedEarly reports whether the record or lease that before shows had ended too early, by the time
// that c found the key free. It records that as a finding.
func (ck *checker) endedEarly(k *keyHistory, before, c *history.Call) bool {
	a, ttl := before.Response, shortestTTL(k)
	withinLease := before.IsNewGrant() && !ck.mayHaveExpired(before.Begin, before.Lease, c.End)
	made := recordedAt(k, a.Digest)
	switch {
	case showsResponse(before) && !ck.mayBeGone(k, made, ttl, c.End):
		ck.addFinding(ruleNotEarly, k.key, fmt.Sprintf("a record ended within %v of a retention of %v", c.End-made, ttl), []*history.Call{before, c}, nil)
		return true
	case withinLease && !c.Is("key-unknown") && !mayHaveEndedClaim(k, before, c):
		ck.addFinding(ruleNotEarly, k.key, fmt.Sprintf("a lease of %v ended within %v", before.Lease, c.End-before.Begin), []*history.Call{before, c}, nil)
		return true
	}
	return false
}

// mayHaveEndedClaim reports whether a call before the end of c may have ended the claim. granted is
// the call that got this claim.
func mayHaveEndedClaim(k *keyHistory, granted, c *history.Call) bool {
	ends := []history.Kind{history.Release, history.Fail, history.Complete, history.Resolve, history.Forget}
	return slices.ContainsFunc(k.calls, func(x *history.Call) bool {
		return slices.Contains(ends, x.Kind) && mayTakeEffect(x, granted.Begin, c.End)
	})
}

// checkNotLost applies ruleNotLost: every node must still return an acknowledged response that
// cannot have expired.
func (ck *checker) checkNotLost(k *keyHistory) {
	last, ttl := sighting{}, shortestTTL(k)
	for _, s := range sightings(k) {
		if !s.call.Final && (last.call == nil || s.call.End > last.call.End) {
			last = s
		}
	}
	if last.call == nil {
		return
	}
	made := recordedAt(k, last.digest)
	for _, c := range k.calls {
		// A resource and an erased response are left to checkResources. An ambiguous result, overloaded and key-reused show no recorded response.
		readsBack := c.Final && c.Kind != history.Resource && !c.Ambiguous() && !c.Is("overloaded") && !c.Is("key-reused") && !c.Is(erased)
		if !readsBack || ck.mayBeGone(k, made, ttl, c.End) {
			continue
		}
		ck.examined[ruleNotLost]++
		if c.Response.Digest != last.digest {
			ck.addFinding(ruleNotLost, k.key, "an acknowledged response is gone from "+c.Node, []*history.Call{last.call, c}, nil)
			return
		}
	}
}

// checkLocalReads applies ruleLocalReads: a node's local state may be old, but must have
// existed.
func (ck *checker) checkLocalReads(k *keyHistory) {
	responses := map[string]bool{} // the digests of all that may have been recorded
	unseen := false                // a response that no client has seen may have been recorded
	for _, c := range k.calls {
		if c.Response != nil && c.Kind != history.GetLocal {
			responses[c.Response.Digest] = true
		}
		responses[c.Sent] = true
		unseen = unseen || c.Kind == history.Create && c.Ambiguous()
	}
	for _, e := range k.effects {
		responses[e.Digest] = true
	}
	for _, c := range k.calls {
		if c.Kind != history.GetLocal || c.Response == nil {
			continue
		}
		ck.examined[ruleLocalReads]++
		if c.Response.State == "completed" && !responses[c.Response.Digest] && !unseen {
			ck.addFinding(ruleLocalReads, k.key, c.Node+" holds a response that nobody sent", []*history.Call{c}, nil)
		}
	}
}

// grantSpan is a granted claim and the time span in which it was granted.
type grantSpan struct {
	call       *history.Call
	effect     *history.Effect
	fence      uint64
	begin, end history.Nano
}

// checkFences applies ruleFences: if a claim was granted after another one had been, whatever their
// keys, its fence must be higher.
func (ck *checker) checkFences() {
	var all []grantSpan
	for _, c := range ck.h.Calls {
		if c.IsNewGrant() {
			all = append(all, grantSpan{c, nil, c.Response.Fence, c.Begin, c.End})
		}
	}
	// A gateway's client sees no grant. So take the fence from the first request of the call that
	// reached the upstream. It was granted between the begin of the call and that of the work.
	seen := map[uint64]bool{}
	for _, e := range ck.h.Effects {
		if c := ck.byID[e.Call]; c != nil && e.Where == upstream && !seen[e.Call] {
			seen[e.Call] = true
			all = append(all, grantSpan{c, e, e.Fence, c.Begin, max(c.Begin, e.Begin)})
		}
	}
	ck.examined[ruleFences] += len(all)
	ck.checkFencesDiffer(all)
	// Go through the grants by their begin, and keep the highest fence of those that ended before.
	ended := slices.Clone(all)
	slices.SortFunc(ended, func(a, b grantSpan) int { return cmp.Compare(a.end, b.end) })
	slices.SortFunc(all, func(a, b grantSpan) int { return cmp.Compare(a.begin, b.begin) })
	next := 0
	var highest grantSpan
	for _, g := range all {
		for ; next < len(ended) && ended[next].end < g.begin; next++ {
			if ended[next].fence > highest.fence {
				highest = ended[next]
			}
		}
		if highest.call != nil && g.fence < highest.fence {
			ck.addFenceFinding(fmt.Sprintf("fence %d was granted after %d had been", g.fence, highest.fence), highest, g)
		}
	}
}

// checkFencesDiffer finds fences that two claims got.
func (ck *checker) checkFencesDiffer(all []grantSpan) {
	byFence := map[uint64]grantSpan{}
	for _, g := range all {
		if other, taken := byFence[g.fence]; taken {
			ck.addFenceFinding(fmt.Sprintf("fence %d was granted to two claims", g.fence), other, g)
		}
		byFence[g.fence] = g
	}
}

func (ck *checker) addFenceFinding(what string, a, b grantSpan) {
	var effects []*history.Effect
	for _, g := range []grantSpan{a, b} {
		if g.effect != nil {
			effects = append(effects, g.effect)
		}
	}
	ck.addFinding(ruleFences, b.call.Of(), what, []*history.Call{a.call, b.call}, effects)
}

// checkNamespaces applies ruleNamespaces: a response must have been made for the key that gets it.
// Its body names that key (Owner), and so does the call that sent or caused it.
func (ck *checker) checkNamespaces() {
	made := map[string]*history.Call{}
	for _, c := range ck.h.Calls {
		if c.Sent != "" {
			made[c.Sent] = c
		}
	}
	for _, e := range ck.h.Effects {
		if c := ck.byID[e.Call]; c != nil && e.Digest != "" {
			made[e.Digest] = c
		}
	}
	for _, c := range ck.h.Calls {
		if c.Response == nil || c.Response.Digest == "" && c.Response.Owner == "" {
			continue
		}
		ck.examined[ruleNamespaces]++
		switch maker := made[c.Response.Digest]; {
		case c.Response.Owner != "" && c.Response.Owner != c.Of().String():
			ck.addFinding(ruleNamespaces, c.Of(), "it got the response of "+c.Response.Owner, []*history.Call{c}, nil)
		case maker != nil && maker.Of() != c.Of():
			ck.addFinding(ruleNamespaces, c.Of(), "it got the response of "+maker.Of().String(), []*history.Call{maker, c}, nil)
		}
	}
}

// checkHashes applies ruleHashes: nodes at the same log index must have the same hash of their state.
func (ck *checker) checkHashes() {
	byIndex := map[uint64]*history.State{}
	for _, s := range ck.h.States {
		ck.examined[ruleHashes]++
		if other := byIndex[s.Index]; other != nil && other.Hash != s.Hash {
			ck.addFinding(ruleHashes, history.Key{}, fmt.Sprintf("%s and %s have applied %d entries and hold different state", other.Node, s.Node, s.Index), nil, nil)
		}
		byIndex[s.Index] = s
	}
}

// statesComparable reports whether all nodes were seen at the same applied index.
func (ck *checker) statesComparable() bool {
	byIndex := map[uint64]map[string]bool{}
	for _, s := range ck.h.States {
		if byIndex[s.Index] == nil {
			byIndex[s.Index] = map[string]bool{}
		}
		byIndex[s.Index][s.Node] = true
		if len(byIndex[s.Index]) == len(ck.h.Run.Nodes) {
			return true
		}
	}
	return len(ck.h.Run.Nodes) == 1
}
