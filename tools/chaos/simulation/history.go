// This file converts the calls of a simulated run into a history, the format in which runs with
// real processes are recorded too. So package check can read both.

package simulation

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
)

// keySteps bounds the search for a linearization: an order of the calls on one key that explains
// all responses. The search can take very long if many calls have no response. If it is given up, the
// key is still checked by the rules, which need no search. A limit in seconds would give another
// result on another machine.
const keySteps = 60_000

// Check verifies the history of a run by the rules and the model of package check, which
// know nothing of the simulation. The verdict depends on the history alone, not on the
// speed of the machine.
func Check(ctx context.Context, r *Report) {
	verdict := check.History(ctx, r.History, check.Options{
		Margin: history.Span(r.Margin), KeyTimeout: 24 * time.Hour, KeySteps: keySteps, MinCalls: 1,
	})
	r.Keys, r.Undecided = verdict.Keys, verdict.Undecided
	for _, f := range verdict.Findings {
		var text strings.Builder
		text.WriteString(f.Rule + ": " + f.Key.String() + ": " + f.What)
		for _, c := range f.Calls {
			text.WriteString("\n  " + c.Line())
		}
		r.Violations = append(r.Violations, text.String())
	}
	for _, rule := range verdict.Rules {
		r.Examined += rule.Examined
	}
}

// margin returns how much too early a lease or a record may have expired in this run.
//
// Both expire by cluster time: the highest time that the clocks of a majority have reached. Small
// errors of the clocks are always allowed for (earlyMargin, 340 ms). But cluster time may also stand
// still, when one host's clock is slow while another host is absent (see timeMayStandStill). It jumps
// ahead afterwards, and that ends leases early. So the longest such stop is added. For example:
//
//	 8 s           a client begins the last write that gets a response before the faults
//	10 s to 20 s   the clock of n2 is slow
//	15 s to 25 s   n3 is down
//
// Cluster time may have stood still from 8 s to 25 s, so the margin is 17 s plus earlyMargin.
func (w *world) margin() time.Duration {
	longestStop := time.Duration(0)
	for _, slow := range w.slowClocks {
		for _, absent := range w.absences {
			if slow.overlaps(absent) {
				longestStop = max(longestStop, max(slow.end, absent.end)-w.lastWriteBefore(min(slow.begin, absent.begin)))
			}
		}
	}
	return earlyMargin + longestStop
}

// lastWriteBefore returns when the last write began that got a response before t. Only log entries
// advance cluster time. So if it stood still at t, it may have done so since that write.
func (w *world) lastWriteBefore(t time.Duration) time.Duration {
	since := time.Duration(0)
	for _, c := range w.calls {
		if c.end < t && c.ok() && (c.response.status == 201 || c.verb == "complete") { // only calls that certainly wrote an entry
			since = max(since, c.begin)
		}
	}
	return min(since, t)
}

// history returns the run in the format of package history, which Check needs.
func (w *world) history() *history.History {
	h := &history.History{Run: history.Run{Format: history.Format, Seed: w.o.Seed, TTL: history.Span(longTTL)}}
	for i, c := range w.calls {
		h.Calls = append(h.Calls, c.history(uint64(i+1)))
		if c.workEnd != "" { // a granted claim: workEnd says how its client meant to end it
			h.Effects = append(h.Effects, c.effect(uint64(i+1)))
		}
	}
	return h
}

// effect returns the work that a client did under the granted claim c. id is that of the call.
// The work begins when the claim gets a response. Its end is not recorded, so End is Never. The result is
// Broken (no complete response), unless the client meant to complete or to release the claim.
func (c *call) effect(id uint64) *history.Effect {
	e := &history.Effect{
		Call: id, Where: "worker", Key: c.key, Policy: c.policy(), Fence: c.record.Fence, Attempt: c.record.Attempt,
		Begin: history.Span(c.end), End: history.Never, Result: history.Broken,
	}
	switch c.workEnd {
	case "complete":
		e.Result = history.Responded
	case "release":
		e.Result = history.Declined
	}
	return e
}

func (c *call) policy() string {
	if c.block {
		return history.Block
	}
	return history.Retry
}

func digest(body string) string {
	if body == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(body))
	return hex.EncodeToString(sum[:8])
}

var historyKinds = map[string]history.Kind{
	"create": history.Create, "claim": history.Claim, "renew": history.Renew, "complete": history.Complete,
	"release": history.Release, "fail": history.Fail, "get": history.Get, "local": history.GetLocal, "note": history.Note, "cancel": history.Cancel,
	"delete": history.Delete, "erase": history.Delete, "resource": history.Resource, "follow": history.Follow,
	"search": history.Search, "add-field": history.AddField, "remove-field": history.RemoveField, "duplicates": history.Duplicates,
}

// history converts c, and its response if it has one. c.response is the HTTP response, and c.record its
// decoded body. The fields of history.Call and history.Response are explained where they are declared.
func (c *call) history(id uint64) *history.Call {
	out := &history.Call{
		ID: id, Client: c.client, Node: c.node, Kind: historyKinds[c.verb], Key: c.key, Fingerprint: c.variant, AttemptID: c.attempt,
		Lease: history.Span(c.lease), TTL: history.Span(c.ttl), Fence: c.fence, Sent: digest(c.sent),
		Begin: history.Span(c.begin), End: history.Span(c.end), Final: c.client == readBackClient, Purchase: c.purchase, Allow: c.allow,
		Unique: c.unique, Seats: c.seats, Resource: c.resource, Erase: c.verb == "erase",
		Replaces: c.replaces, ExpiresIn: history.Span(c.expiresIn), After: c.after, Batch: c.batch, Index: c.index,
	}
	switch c.verb {
	case "claim":
		out.Policy = c.policy()
	case "create":
		out.TTL = history.Span(longTTL)
	}
	if c.response == nil {
		out.End = history.Never
		return out
	}
	out.Response = &history.Response{
		Status: c.response.status, Problem: c.response.problem, Replayed: c.response.replayed, Fence: c.record.Fence,
		Attempt: c.record.Attempt, State: c.record.State, Repeated: c.record.Repeated, Operation: c.record.refusedFor(),
		Resource: c.page.Resource, Page: c.page.Page, Listed: c.page.Listed, ExpiresAt: c.page.ExpiresAt,
	}
	out.Flagged = c.response.flagged
	if c.record.Response != nil {
		out.Response.Digest = digest(c.record.Response.Body)
	}
	if c.verb == "resource" && c.ok() { // it has the body of the 201
		out.Response.Digest = digest("201" + string(c.response.body))
	}
	if c.verb == "create" && (c.ok() || out.IsRecordedRefusal()) {
		out.Response.Digest = digest(fmt.Sprint(c.response.status) + string(c.response.body))
		out.Response.Resource = c.resourceID()
	}
	return out
}
