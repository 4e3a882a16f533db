package simulation

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"
)

// earlyMargin is how much too early, in true time, a lease or a record may end: 340 ms. Two right
// clocks differ by up to 20 ms, a faulty network delays their readings by up to 300 ms, and 20 ms
// are spare.
const earlyMargin = 2*maxClockError + maxFaultDelay + 20*time.Millisecond

// judge checks all calls against onced's promises, key by key. The times of calls are simulated. So
// it knows exactly which call was answered before another began, and when leases end.
//
// Leases may end early if cluster time jumped (timeMayStandStill). judge does not report what can
// be due to that, but counts it in w.excused.
func (w *world) judge() {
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
	owners := map[string]string{}
	for _, key := range keys {
		calls := byKey[key]
		slices.SortStableFunc(calls, func(a, b *call) int { return cmp.Compare(a.begin, b.begin) })
		w.judgeStatus(calls)
		switch key[0] { // c: a create; k: the Key API
		case 'c':
			w.judgeCreates(key, calls, owners)
			continue
		case 'p': // a purchase or checkout, which package check judges
			continue
		}
		w.judgeGrants(key, calls)
		w.judgeResponses(key, calls)
		w.judgeNotes(key, calls)
	}
	w.judgeFences()
}

// problems are the problems with which each verb may be answered.
var problems = map[string]string{
	"create":   "unavailable key-reused duplicate-resource",
	"claim":    "unavailable key-reused in-progress outcome-unknown",
	"cancel":   "unavailable in-progress outcome-unknown completed",
	"renew":    "unavailable stale-fence",
	"complete": "unavailable stale-fence",
	"release":  "unavailable stale-fence",
	"fail":     "unavailable stale-fence",
	"note":     "unavailable stale-fence",
	"get":      "unavailable key-unknown",
	"local":    "key-unknown",
}

func (w *world) judgeStatus(calls []*call) {
	for _, c := range calls {
		if c.is("internal") && w.damagedDisks[c.node] {
			continue // the node has detected that its disk is damaged, and is about to exit
		}
		if c.verb == "local" && c.is("unavailable") && slices.ContainsFunc(w.loads[c.node], span{c.begin, c.end}.overlaps) {
			continue // the node was loading its keys
		}
		if c.answer != nil && c.answer.status/100 != 2 && !slices.Contains(strings.Fields(problems[c.verb]), c.answer.problem) {
			w.violate("an answer that there is none of: %v: %s", c, c.answer.body)
		}
	}
}

// judgeCreates checks that a key has one response, for one payload, and that a unique
// value is in one resource. owners has the resource of each value seen so far.
func (w *world) judgeCreates(key string, calls []*call, owners map[string]string) {
	var first, duplicate *call // the first 201, and the first recorded duplicate
	for _, c := range calls {
		switch {
		case c.ok() && first == nil:
			first = c
		case c.is("duplicate-resource") && duplicate == nil:
			duplicate = c
		case c.ok() && (string(c.answer.body) != string(first.answer.body)):
			w.violate("two responses for one key: %v; %v", first, c)
		}
		if c.ok() && !strings.Contains(string(c.answer.body), `"`+key+c.variant+`"`) {
			w.violate("the response of another payload: %v", c)
		}
	}
	if first == nil {
		return
	}
	if duplicate != nil && duplicate.variant == first.variant {
		w.violate("a key was answered both ways: %v; %v", first, duplicate)
	}
	var resource struct {
		ID   string `json:"id"`
		Data struct {
			Email string `json:"email"`
		} `json:"data"`
	}
	if err := json.Unmarshal(first.answer.body, &resource); err != nil {
		w.violate("an answer is not JSON: %v", first)
		return
	}
	if owner, taken := owners[resource.Data.Email]; taken && owner != resource.ID {
		w.violate("%s is in two resources, %s and %s", resource.Data.Email, owner, resource.ID)
	}
	owners[resource.Data.Email] = resource.ID
	for _, c := range calls {
		if c.variant == first.variant && c.is("key-reused") {
			w.violate("the payload of the record was called another: %v", c)
		}
	}
}

// granted is a granted claim, and what its holder did with it.
type granted struct {
	*call
	leaseEnd time.Duration // the earliest time at which its lease may end
	ended    time.Duration // the earliest time at which its holder may have ended it, or never
	failed   bool          // it was ended by fail, which keeps the record
}

const never = time.Duration(1<<63 - 1)

func grants(calls []*call) (all []*granted) {
	byFence := map[uint64]*granted{}
	for _, c := range calls {
		if c.verb == "claim" && c.ok() && c.answer.status == 201 {
			g := byFence[c.record.Fence]
			if g == nil {
				g = &granted{call: c, ended: never}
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
		case c.verb == "fail" && c.begin < g.ended:
			g.ended, g.failed = c.begin, true
		case (c.verb == "complete" || c.verb == "release") && c.begin < g.ended:
			g.ended, g.failed = c.begin, false
		case c.verb == "complete" || c.verb == "release":
			g.failed = false
		}
	}
	slices.SortFunc(all, func(a, b *granted) int { return cmp.Compare(a.record.Fence, b.record.Fence) })
	return all
}

// earliestGrant returns the earliest time at which the claim that c got may have been granted. If
// the answer repeats a grant, that may have been at an earlier call of the same attempt,
// which got no answer.
func earliestGrant(calls []*call, c *call) time.Duration {
	first := c.begin
	for _, other := range calls {
		if c.record.Repeated && other.verb == "claim" && other.attempt == c.attempt {
			first = min(first, other.begin)
		}
	}
	return first
}

// judgeGrants checks that a claim is granted only after the lease of the one before has ended,
// unless the holder has ended that claim itself. With the policy block, the record must have
// expired, too.
func (w *world) judgeGrants(key string, calls []*call) {
	all := grants(calls)
	for _, c := range calls {
		if c.verb == "claim" && c.ok() && c.answer.status == 201 && !c.record.Repeated {
			for _, g := range all {
				if g.record.Fence == c.record.Fence && g.call != c && !g.record.Repeated && (c.attempt == "" || c.attempt != g.attempt) {
					w.violate("one fence for two: %v; %v", g.call, c)
				}
			}
		}
	}
	for i, g := range all {
		if i+1 == len(all) {
			break
		}
		next := all[i+1]
		if g.ended < next.end {
			continue // its holder has ended it, or tried to
		}
		tooSoon, blocked := next.end < g.leaseEnd-earlyMargin, g.block && next.end < g.leaseEnd+g.ttl-earlyMargin
		switch {
		case (tooSoon || blocked && g.ttl < longTTL) && w.timeMayStandStill(span{g.begin, next.end}):
			w.excused++
		case tooSoon:
			w.violate("%s was granted again before its lease ended at %.6f: %v; %v", key, g.leaseEnd.Seconds(), g.call, next.call)
		case blocked:
			w.violate("%s was granted again, though a claim that lapses blocks it: %v; %v", key, g.call, next.call)
		}
	}
}

// judgeNotes checks that a note is visible with its claim, from when it was acknowledged
// until the claim is completed.
func (w *world) judgeNotes(key string, calls []*call) {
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
		before := noted[c.record.Fence]
		switch seen := c.record.Noted; {
		case seen != "" && (seen != noteOf(c.record.Fence) || c.record.State == "completed"):
			w.violate("%s shows the note %q: %v", key, seen, c)
		case seen == "" && before != nil && before.end < c.begin && c.record.State != "completed":
			w.violate("%s lost its note: %v; %v", key, before, c)
		}
	}
}

// judgeResponses checks that a response, once acknowledged or seen, is the same at every
// node until it expires.
func (w *world) judgeResponses(key string, calls []*call) {
	sent := map[string]*call{} // by body: the first call that sent it
	for _, c := range calls {
		if c.verb == "complete" && sent[c.sent] == nil {
			sent[c.sent] = c
		}
	}
	type seen struct {
		body       string
		sentAt     time.Duration
		from, till time.Duration
		short      bool // it expires within the run
		call       *call
	}
	var known []seen
	for _, c := range calls {
		if !c.ok() || c.record.Response == nil {
			continue
		}
		body := c.record.Response.Body
		by := sent[body]
		if by == nil || by.begin > c.end || by.fence != c.record.Fence {
			w.violate("a response that nobody sent: %v", c)
			continue
		}
		known = append(known, seen{body, by.begin, c.end, by.begin + by.ttl - earlyMargin, by.ttl < longTTL, c})
	}
	slices.SortStableFunc(known, func(a, b seen) int { return cmp.Compare(a.from, b.from) })
	for _, c := range calls {
		for _, k := range known {
			if k.from > c.begin {
				break
			}
			if c.end >= k.till || c.agrees(k.body, k.call.record.Fence) {
				continue
			}
			if k.short && w.timeMayStandStill(span{k.sentAt, c.end}) {
				w.excused++
			} else {
				w.violate("%s was completed, and that was lost or changed: %v; %v", key, k.call, c)
			}
			break
		}
	}
}

// agrees reports whether c's answer is possible if the key is completed with body under
// fence.
func (c *call) agrees(body string, fence uint64) bool {
	if c.answer == nil || c.is("unavailable") || c.is("internal") {
		return true
	}
	same := c.record.Response != nil && c.record.Response.Body == body && c.record.Fence == fence
	switch c.verb {
	case "claim":
		return same || c.is("key-reused")
	case "get":
		return same
	case "local":
		return true // this node may lag behind
	case "complete":
		return same && c.sent == body || c.is("stale-fence") && (c.sent != body || c.fence != fence)
	case "release":
		return c.answer.status == 204 || c.is("stale-fence")
	}
	return c.is("stale-fence")
}

// judgeFences checks that a grant has a higher fence than all grants that were answered before its
// call began, whatever their keys.
func (w *world) judgeFences() {
	var all []*call
	for _, c := range w.calls {
		if c.verb == "claim" && c.ok() && c.answer.status == 201 && !c.record.Repeated {
			all = append(all, c)
		}
	}
	byEnd := slices.SortedStableFunc(slices.Values(all), func(a, b *call) int { return cmp.Compare(a.end, b.end) })
	slices.SortStableFunc(all, func(a, b *call) int { return cmp.Compare(a.begin, b.begin) })
	var highest *call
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
