// This file checks the responses that the simulated clients got against onced's promises.
//
// A claim that is granted has a fence, a number higher than all before it, and lasts for its lease.
// Its holder ends it with complete, release or fail. If the lease expires first, the key is granted
// again, or with the policy block it stays blocked until its record expires.
//
// The type call (workload.go) is a request with its response. It was sent at begin, and its response came at
// end. c.fence is the fence that it sent, and c.record what the response said. c.record.Repeated marks
// a grant that the same attempt has asked for before. The verb "local" is a get that may be outdated.

package simulation

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// earlyMargin is how much too early, in true time, a lease or a record may end: 340 ms. Two right
// clocks differ by up to 20 ms, a faulty network delays their readings by up to 300 ms, and 20 ms
// are spare.
const earlyMargin = 2*maxClockError + maxFaultDelay + 20*time.Millisecond

// checkCalls checks all calls, key by key. The times of calls are simulated. So it knows exactly which
// call got a response before another began, and when leases end.
//
// Some faults make cluster time stand still, and then jump ahead (timeMayStandStill). A lease that
// was granted meanwhile ends early. checkCalls does not report what can be due to that, but counts it in
// w.excused.
func (w *world) checkCalls() {
	if len(w.violations) > 0 {
		return // the run may have been cut short
	}
	byKey := map[string][]*call{}
	var keys []string
	for _, c := range w.calls {
		if byKey[c.key] == nil {
			keys = append(keys, c.key)
		}
		byKey[c.key] = append(byKey[c.key], c)
	}
	slices.Sort(keys)
	for _, key := range keys {
		calls := byKey[key]
		slices.SortStableFunc(calls, func(a, b *call) int { return cmp.Compare(a.begin, b.begin) })
		w.checkStatus(calls)
		switch key[0] { // the workload names its keys c1, p1-0, k1 and so on
		case 'c': // POST /create
			w.checkCreates(key, slices.DeleteFunc(calls, func(c *call) bool { return c.verb != "create" }))
			continue
		case 'p', 't', 'f': // a purchase, a checkout, the late field tickets.seat, or the feed, which package check covers
			continue
		}
		// All other keys are those of the Key API.
		w.checkGrants(key, calls)
		w.checkResponses(key, calls)
		w.checkNotes(key, calls)
	}
	w.checkFences()
}

// allowedProblems are the errors with which each verb may fail.
var allowedProblems = map[string]string{
	"create":   "unavailable key-reused duplicate-resource resource-gone response-not-kept",
	"delete":   "unavailable conflict",           // until the nodes have agreed on their feature level
	"erase":    "unavailable conflict not-found", // a conflict also while a node lags
	"resource": "unavailable not-found",
	"follow":   "unavailable conflict",
	"claim":    "unavailable key-reused in-progress outcome-unknown",
	"cancel":   "unavailable in-progress outcome-unknown completed",
	"renew":    "unavailable stale-fence",
	"complete": "unavailable stale-fence",
	"release":  "unavailable stale-fence",
	"fail":     "unavailable stale-fence",
	"note":     "unavailable stale-fence",
	"get":      "unavailable key-unknown",
	"local":    "key-unknown",

	"search":       "unavailable bad-request",
	"add-field":    "unavailable conflict",
	"remove-field": "unavailable conflict not-found",
	"duplicates":   "unavailable conflict not-found",
}

// checkStatus checks that every error is one of allowedProblems.
func (w *world) checkStatus(calls []*call) {
	for _, c := range calls {
		if c.is("internal") && w.damagedDisks[c.node] {
			continue // the node has detected that its disk is damaged, and is about to exit
		}
		if c.is("conflict") && (c.replaces != "" || c.expiresIn != 0) {
			continue // the nodes have yet to agree on their feature level
		}
		if c.verb == "local" && c.is("unavailable") && w.passing[c.node] {
			continue
		}
		if c.verb == "local" && c.is("unavailable") && slices.ContainsFunc(w.loads[c.node], span{c.begin, c.end}.overlaps) {
			continue // the node was loading its keys
		}
		if c.response != nil && c.response.status/100 != 2 && !slices.Contains(strings.Fields(allowedProblems[c.verb]), c.response.problem) {
			w.violate("an undefined response: %v: %s", c, c.response.body)
		}
	}
}

// checkCreates checks that a key has one response, for one payload. Package check verifies the resources
// and their unique values.
func (w *world) checkCreates(key string, calls []*call) {
	var first, refused *call // the first 201, and the first recorded refusal
	for _, c := range calls {
		switch {
		case c.ok() && first == nil:
			first = c
		case c.response != nil && history.IsRecorded(c.response.problem) && refused == nil:
			refused = c
		case c.ok() && (string(c.response.body) != string(first.response.body)):
			w.violate("two responses for one key: %v; %v", first, c)
		}
		// Each payload names its key and variant, such as "c7a", and the response repeats the payload.
		if c.ok() && !strings.Contains(string(c.response.body), `"`+key+c.variant+`"`) {
			w.violate("the response of another payload: %v", c)
		}
	}
	if first == nil {
		return
	}
	if refused != nil && refused.variant == first.variant {
		w.violate("a key got both kinds of response: %v; %v", first, refused)
	}
	for _, c := range calls {
		if c.variant == first.variant && c.is("key-reused") {
			w.violate("the payload of the record was called another: %v", c)
		}
	}
}

// grant is a granted claim, and what its holder did with it.
type grant struct {
	*call                  // the first claim that got this fence
	leaseEnd time.Duration // the earliest time at which its lease may end
	givenUp  time.Duration // when its holder first sent complete, release or fail; otherwise never
}

const never = time.Duration(1<<63 - 1)

// grants returns the grants among the calls of one key, in the order of their fences.
func grants(calls []*call) (all []*grant) {
	byFence := map[uint64]*grant{}
	for _, c := range calls {
		if c.granted() {
			g := byFence[c.record.Fence]
			if g == nil {
				g = &grant{call: c, givenUp: never}
				byFence[c.record.Fence] = g
				all = append(all, g)
			}
			g.leaseEnd = max(g.leaseEnd, earliestGrant(calls, c)+c.lease)
		}
	}
	for _, c := range calls {
		g := byFence[c.fence]
		if g == nil {
			continue
		}
		switch {
		case c.verb == "renew" && c.ok():
			g.leaseEnd = max(g.leaseEnd, c.begin+c.lease)
		case c.verb == "complete" || c.verb == "release" || c.verb == "fail":
			g.givenUp = min(g.givenUp, c.begin)
		}
	}
	slices.SortFunc(all, func(a, b *grant) int { return cmp.Compare(a.record.Fence, b.record.Fence) })
	return all
}

// earliestGrant returns the earliest time at which the claim that c got may have been granted. If
// the response repeats a grant, that may have been at an earlier call of the same attempt,
// which got no response.
func earliestGrant(calls []*call, c *call) time.Duration {
	first := c.begin
	for _, other := range calls {
		if c.record.Repeated && other.verb == "claim" && other.attempt == c.attempt {
			first = min(first, other.begin)
		}
	}
	return first
}

// checkGrants checks that one attempt at a time holds the key.
func (w *world) checkGrants(key string, calls []*call) {
	all := grants(calls)
	w.checkSharedFences(calls, all)
	w.checkTakeovers(key, all)
}

// checkSharedFences checks that no two attempts get the same fence. It compares only new grants: one
// that says Repeated has the fence of an earlier one. Calls without an attempt id are each an attempt.
func (w *world) checkSharedFences(calls []*call, all []*grant) {
	for _, c := range calls {
		if !c.granted() || c.record.Repeated {
			continue
		}
		for _, g := range all {
			sameAttempt := g.call == c || c.attempt != "" && c.attempt == g.attempt
			if g.record.Fence == c.record.Fence && !g.record.Repeated && !sameAttempt {
				w.violate("one fence for two: %v; %v", g.call, c)
			}
		}
	}
}

// checkTakeovers checks that a claim is granted only after the lease of the one before has ended,
// unless the holder has ended that claim itself. With the policy block, the record must have
// expired, too.
func (w *world) checkTakeovers(key string, all []*grant) {
	for i := 1; i < len(all); i++ {
		g, next := all[i-1], all[i]
		if g.givenUp < next.end {
			continue // its holder has ended it, or tried to
		}
		// next was granted at next.end at the latest, when its response arrived.
		tooSoon := next.end < g.leaseEnd-earlyMargin
		blocked := g.block && next.end < g.leaseEnd+g.ttl-earlyMargin
		// A jump of cluster time can end a lease or a short ttl early, but not longTTL, which outlasts the run.
		excusable := tooSoon || blocked && g.ttl < longTTL
		switch {
		case excusable && w.timeMayStandStill(span{g.begin, next.end}):
			w.excused++
		case tooSoon:
			w.violate("%s was granted again before its lease ended at %.6f: %v; %v", key, g.leaseEnd.Seconds(), g.call, next.call)
		case blocked:
			w.violate("%s was granted again, though a claim that lapses blocks it: %v; %v", key, g.call, next.call)
		}
	}
}

// checkNotes checks the notes that clients attach to abandoned claims. Every read must show the
// note, from when it was acknowledged until the claim is completed.
func (w *world) checkNotes(key string, calls []*call) {
	noted := map[uint64]*call{} // by fence: the first acknowledged note
	for _, c := range calls {
		if c.verb == "note" && c.ok() && (noted[c.fence] == nil || c.end < noted[c.fence].end) {
			noted[c.fence] = c
		}
	}
	for _, c := range calls {
		if c.verb != "get" || !c.ok() {
			continue
		}
		note := noted[c.record.Fence]
		switch shown := c.record.Noted; {
		case shown != "" && (shown != noteOf(c.record.Fence) || c.record.State == "completed"):
			w.violate("%s shows the note %q: %v", key, shown, c)
		case shown == "" && note != nil && note.end < c.begin && c.record.State != "completed":
			w.violate("%s lost its note: %v; %v", key, note, c)
		}
	}
}

// checkResponses checks that a response, once acknowledged or seen, is the same at every
// node until it expires.
func (w *world) checkResponses(key string, calls []*call) {
	senders := map[string]*call{} // by body: the first call that sent it
	for _, c := range calls {
		if c.verb == "complete" && senders[c.sent] == nil {
			senders[c.sent] = c
		}
	}
	// A sighting is a call that saw the recorded response. Calls between from and till must agree with it.
	type sighting struct {
		body       string
		sentAt     time.Duration // when the complete began that sent body
		from, till time.Duration
		short      bool // it expires within the run
		call       *call
	}
	var sightings []sighting
	for _, c := range calls {
		if !c.ok() || c.record.Response == nil {
			continue
		}
		body := c.record.Response.Body
		sender := senders[body]
		if sender == nil || sender.begin > c.end || sender.fence != c.record.Fence {
			w.violate("a response that nobody sent: %v", c)
			continue
		}
		sightings = append(sightings, sighting{
			body: body, sentAt: sender.begin, from: c.end, till: sender.begin + sender.ttl - earlyMargin,
			short: sender.ttl < longTTL, call: c,
		})
	}
	slices.SortStableFunc(sightings, func(a, b sighting) int { return cmp.Compare(a.from, b.from) })
	for _, c := range calls {
		for _, seen := range sightings {
			if seen.from > c.begin {
				break
			}
			if c.end >= seen.till || c.agrees(seen.body, seen.call.record.Fence) {
				continue
			}
			if seen.short && w.timeMayStandStill(span{seen.sentAt, c.end}) {
				w.excused++
			} else {
				w.violate("%s was completed, and that was lost or changed: %v; %v", key, seen.call, c)
			}
			break
		}
	}
}

// agrees reports whether c's response is possible if the key is completed with body under
// fence.
func (c *call) agrees(body string, fence uint64) bool {
	if c.response == nil || c.is("unavailable") || c.is("internal") {
		return true
	}
	sameResponse := c.record.Response != nil && c.record.Response.Body == body && c.record.Fence == fence
	switch c.verb {
	case "claim":
		return sameResponse || c.is("key-reused")
	case "get":
		return sameResponse
	case "local":
		return true // this node may lag behind
	case "complete":
		if sameResponse && c.sent == body {
			return true
		}
		isRepeat := c.sent == body && c.fence == fence // of the complete that recorded body
		return c.is("stale-fence") && !isRepeat
	case "release":
		return c.response.status == 204 || c.is("stale-fence")
	}
	return c.is("stale-fence")
}

// checkFences checks that a grant has a higher fence than all grants that got a response before its
// call began, whatever their keys.
func (w *world) checkFences() {
	var all []*call
	for _, c := range w.calls {
		if c.granted() && !c.record.Repeated {
			all = append(all, c)
		}
	}
	byEnd := slices.SortedStableFunc(slices.Values(all), func(a, b *call) int { return cmp.Compare(a.end, b.end) })
	slices.SortStableFunc(all, func(a, b *call) int { return cmp.Compare(a.begin, b.begin) })
	var highest *call // the grant with the highest fence of those acknowledged before c began
	i := 0
	for _, c := range all {
		for ; i < len(byEnd) && byEnd[i].end < c.begin; i++ {
			if highest == nil || byEnd[i].record.Fence > highest.record.Fence {
				highest = byEnd[i]
			}
		}
		if highest != nil && c.record.Fence <= highest.record.Fence {
			w.violate("a fence went back: %v; %v", highest, c)
		}
	}
}
