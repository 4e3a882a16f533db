package plant

import (
	"slices"
	"strings"

	"github.com/onced/onced/tools/chaos/history"
)

// Faults returns all bugs that can be planted. Each function below changes a history of calls and
// effects (the work done for them), until it looks like that of a service with this bug. It returns
// false if the history has no suitable place.
//
// Each entry has the name of the bug, the rule of package check that must find it, and its function.
//
// Most functions use changeFirstFit (plant.go): its first argument picks a call c, and its second
// changes it. k has all calls and effects of the key of c. They also use these terms:
//
//	mustReplay(k, c)   c got a recorded response, and any other response would be wrong
//	c.Of()             the key of c, with its namespace
//	c.Is("…")          c was refused with this problem
//	c.Final            c read the key again, after the load and all faults had ended
//	Digest             the hash of a response
//	margin             more than any two clocks differ
//	201, 200           the status of a claim that was granted, and of one that got a recorded response
func Faults() []Fault {
	return []Fault{
		{"a claim runs twice", "one-run-per-claim", runTwice},
		{"one request is sent to the upstream twice", "one-run-per-claim", sendTwice},
		{"work is done without a claim", "one-run-per-claim", runUnclaimed},
		{"a request gets a response, but was not run", "one-run-per-claim", respondWithoutRun},
		{"a blocked key runs again", "block-runs-once", runBlocked},
		{"a byte of a replay changes", "same-bytes", changeReplay},
		{"a byte of a first response changes", "linearizable", changeFirst},
		{"a byte of what is recorded changes", "linearizable", changeRecord},
		{"an acknowledged response is lost on all nodes", "nothing-lost", loseResponse},
		{"an acknowledged response is lost on one node", "nothing-lost", loseOnNode},
		{"a record ends early", "nothing-ends-early", endEarly},
		{"an expired key comes back", "expired-stays-expired", reviveExpired},
		{"a lease ends early", "nothing-ends-early", lapseEarly},
		{"a fence goes back", "fences-grow", fenceBack},
		{"a fence is granted twice", "fences-grow", fenceTwice},
		{"a response is given in another namespace", "namespaces", crossNamespaces},
		{"a response is given for another key", "namespaces", crossKeys},
		{"a resource is lost", "resources", loseResource},
		{"a unique value is given twice", "unique-fields", uniqueTwice},
		{"a duplicate passes a field that was added late", "unique-fields", passCompleteField},
		{"a search misses a resource", "unique-fields", findNothing},
		{"the list of duplicates is incomplete", "unique-fields", listNoDuplicates},
		{"a deleted resource is still there", "deleted-stays-deleted", keepDeleted},
		{"a deleted resource keeps its unique value", "deleted-stays-deleted", keepUniqueValue},
		{"a retry creates a deleted resource again", "linearizable", createDeleted},
		{"the later line of a batch wins", "earlier-line-wins", reverseBatch},
		{"a follower misses a resource", "followers-miss-nothing", skipResource},
		{"a follower gets a resource twice", "followers-miss-nothing", repeatResource},
		{"two replaces of one resource win", "one-replace-wins", replaceTwice},
		{"a seat has two holds", "unique-fields", holdTwice},
		{"state differs between nodes", "equal-state", diverge},
		{"a node makes a response up", "local-reads", inventLocally},
		{"a stale fence is accepted", "linearizable", acceptStale},
		{"another request gets the response", "linearizable", ignoreFingerprint},
		{"a read goes back in time", "linearizable", staleRead},
		{"a key in flight is granted again", "linearizable", grantInFlight},
		{"the outcome of a lapsed claim is forgotten", "linearizable", forgetUnknown},
		{"a purchase is made under two keys", "one-purchase", buyTwice},
		{"a cancelled request runs", "cancelled-never-runs", runCancelled},
	}
}

func runTwice(p *planter) bool {
	if len(p.Effects) == 0 {
		return false
	}
	again := *p.Effects[0]
	p.Effects = append(p.Effects, &again)
	return true
}

// sendTwice repeats a request at the upstream, under a new fence.
func sendTwice(p *planter) bool {
	i := slices.IndexFunc(p.Effects, func(e *history.Effect) bool { return e.Where == "upstream" })
	if i < 0 {
		return false
	}
	again := *p.Effects[i]
	again.Fence = p.highestFence() + 1
	p.Effects = append(p.Effects, &again)
	return true
}

// buyTwice runs a purchase under a second key, for which it was refused as a duplicate. Such a
// refusal names the first purchase in Response.Operation. The client may then send the call again with
// Allow, and buy a second time on purpose. So buyTwice picks a key that never ran.
func buyTwice(p *planter) bool {
	for _, e := range p.Effects {
		first := p.call(e.Call)
		if first.Purchase == "" || e.Result == history.Declined {
			continue
		}
		i := slices.IndexFunc(p.Calls, func(c *history.Call) bool {
			underOtherKey := c.Purchase == first.Purchase && c.Key != first.Key
			refused := c.Allow == "" && c.Response != nil && c.Response.Operation != ""
			ran := slices.ContainsFunc(p.Effects, func(x *history.Effect) bool { return x.Of() == c.Of() })
			return underOtherKey && refused && !ran
		})
		if i >= 0 {
			p.grant(p.Calls[i])
			return true
		}
	}
	return false
}

// runCancelled runs the request of a cancelled key.
func runCancelled(p *planter) bool {
	for _, cancelled := range p.Calls {
		if cancelled.Kind != history.Cancel || !cancelled.OK() {
			continue
		}
		if i := slices.IndexFunc(p.Calls, func(c *history.Call) bool {
			return c.Kind == history.Claim && c.Of() == cancelled.Of() && c.Response != nil && c.Response.Status == 200
		}); i >= 0 {
			p.grant(p.Calls[i])
			return true
		}
	}
	return false
}

// grant turns c into a claim that was granted, and worked on.
func (p *planter) grant(c *history.Call) {
	c.Response = p.newGrant(1)
	p.addWork(c, c.Response.Fence)
}

// newGrant returns a response that grants a claim with a new fence.
func (p *planter) newGrant(attempt int) *history.Response {
	return &history.Response{Status: 201, State: "claimed", Fence: p.highestFence() + 1, Attempt: attempt}
}

// addWork records that the client of c did the work.
func (p *planter) addWork(c *history.Call, fence uint64) {
	p.Effects = append(p.Effects, &history.Effect{
		Call: c.ID, Where: "worker", Namespace: c.Namespace, Key: c.Key, Policy: c.Policy, Fence: fence, Attempt: 1,
		Begin: c.End, End: c.End, Result: history.Responded,
	})
}

// runUnclaimed adds work for a claim that was refused. No claim ever had its fence.
func runUnclaimed(p *planter) bool {
	return p.changeFirstFit(
		func(_ *keyHistory, c *history.Call) bool { return c.Kind == history.Claim && c.Is("in-progress") },
		func(_ *keyHistory, c *history.Call) { p.addWork(c, 1<<40) })
}

// respondWithoutRun removes the work of a request that got a response.
func respondWithoutRun(p *planter) bool {
	return p.changeFirstFit(
		func(_ *keyHistory, c *history.Call) bool { return ranAtGateway(c) && p.hasEffect(c) },
		func(_ *keyHistory, c *history.Call) {
			p.Effects = slices.DeleteFunc(p.Effects, func(e *history.Effect) bool { return e.Call == c.ID })
		})
}

// ranAtGateway reports whether c ran the request through a gateway, so that its response is no replay.
func ranAtGateway(c *history.Call) bool {
	return c.Kind == history.Gateway && c.Response.Problem == "" && !c.Response.Replayed && c.Response.Digest != ""
}

// runBlocked turns a replay into a second run under a claim of its own. A key that was released
// may run again, so it does not suit this bug.
func runBlocked(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			replay := c.Kind == history.Claim && c.Response.Status == 200 && mustReplay(k, c)
			released := slices.ContainsFunc(k.calls, func(x *history.Call) bool { return x.Kind == history.Release })
			return replay && c.Policy == history.Block && len(k.effects) > 0 && !released
		},
		func(_ *keyHistory, c *history.Call) { p.grant(c) })
}

// corrupted returns digest with another first digit.
func corrupted(digest string) string {
	if strings.HasPrefix(digest, "0") {
		return "1" + digest[1:]
	}
	return "0" + digest[1:]
}

func changeReplay(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool { return c.Response.Replayed && mustReplay(k, c) },
		func(_ *keyHistory, c *history.Call) { c.Response.Digest = corrupted(c.Response.Digest) })
}

// changeFirst changes the response of a request that ran.
func changeFirst(p *planter) bool {
	return p.changeFirstFit(
		func(_ *keyHistory, c *history.Call) bool { return ranAtGateway(c) },
		func(_ *keyHistory, c *history.Call) { c.Response.Digest = corrupted(c.Response.Digest) })
}

// changeRecord changes the response that a complete returns.
func changeRecord(p *planter) bool {
	return p.changeFirstFit(
		func(_ *keyHistory, c *history.Call) bool { return c.Kind == history.Complete && c.OK() },
		func(_ *keyHistory, c *history.Call) { c.Response.Digest = corrupted(c.Response.Digest) })
}

func keyUnknown() *history.Response { return &history.Response{Status: 404, Problem: "key-unknown"} }

// loseResponse makes all reads of one key after the end of the load (Final) find nothing.
func loseResponse(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool { return c.Final && c.Kind == history.Get && mustReplay(k, c) },
		func(k *keyHistory, _ *history.Call) {
			for _, c := range k.calls {
				if c.Final {
					c.Response = keyUnknown()
				}
			}
		})
}

// loseOnNode makes one node find nothing in its local state after the end of the load.
func loseOnNode(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			return c.Final && c.Kind == history.GetLocal && mustReplay(k, c)
		},
		func(_ *keyHistory, c *history.Call) { c.Response = keyUnknown() })
}

// endEarly makes a read find nothing while the record must still exist.
func endEarly(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			forgotten := slices.ContainsFunc(k.calls, func(x *history.Call) bool { return x.Kind == history.Forget })
			return !c.Final && c.Kind == history.Get && mustReplay(k, c) && !forgotten
		},
		func(_ *keyHistory, c *history.Call) { c.Response = keyUnknown() })
}

// reviveExpired lets a read find the response of a create, after another read found the key expired.
func reviveExpired(p *planter) bool {
	foundFree := func(c *history.Call) bool { return c.Kind == history.Get && c.Is("key-unknown") }
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			seenExpired := slices.ContainsFunc(k.calls, func(x *history.Call) bool { return foundFree(x) && x.End < c.Begin })
			return k.calls[0].Kind == history.Create && k.calls[0].OK() && foundFree(c) && seenExpired
		},
		func(k *keyHistory, c *history.Call) {
			c.Response = &history.Response{Status: 200, State: "completed", Attempt: 1, Digest: k.calls[0].Response.Digest}
		})
}

// lapseEarly grants a claim during the lease of another.
func lapseEarly(p *planter) bool {
	return p.changeFirstFit(refusedDuringLease, func(_ *keyHistory, c *history.Call) { c.Response = p.newGrant(2) })
}

func refusedDuringLease(k *keyHistory, c *history.Call) bool {
	return c.Kind == history.Claim && c.Is("in-progress") && heldDuring(k, c)
}

// heldDuring reports whether another claim was certainly held during all of c: its lease had
// not expired, and nobody had ended it.
func heldDuring(k *keyHistory, c *history.Call) bool {
	held := false
	for _, x := range k.calls {
		switch x.Kind {
		case history.Claim:
			leaseCovers := x.End < c.Begin && c.End+margin < x.Begin+x.Lease
			held = held || x.IsNewGrant() && leaseCovers
		case history.Complete, history.Release, history.Fail:
			if x.OK() && x.Begin <= c.End {
				return false
			}
		}
	}
	return held
}

// fenceBack gives a grant a lower fence than an earlier grant had.
func fenceBack(p *planter) bool {
	var all []*history.Call
	for _, k := range p.keys {
		for _, c := range k.calls {
			if c.IsNewGrant() {
				all = append(all, c)
			}
		}
	}
	for _, later := range all {
		for _, earlier := range all {
			if earlier.End < later.Begin && earlier.Response.Fence > 1 {
				later.Response.Fence = earlier.Response.Fence - 1
				return true
			}
		}
	}
	return false
}

// fenceTwice gives the fence of the first grant to a grant on another key.
func fenceTwice(p *planter) bool {
	var first *history.Call
	return p.changeFirstFit(func(_ *keyHistory, c *history.Call) bool {
		if c.IsNewGrant() && first == nil {
			first = c
		}
		return c.IsNewGrant() && first.Of() != c.Of()
	}, func(_ *keyHistory, c *history.Call) { c.Response.Fence = first.Response.Fence })
}

// crossNamespaces gives a replay the response of another tenant's key with the same name. The body
// of a response says for which namespace and key it was made (Owner), so the mix-up is visible.
func crossNamespaces(p *planter) bool {
	return p.replayForeign(
		func(replay, from *history.Call) bool { return replay.Key == from.Key },
		func(replay, from *history.Response) { replay.Digest, replay.Owner = from.Digest, from.Owner })
}

// crossKeys gives a replay the response of a key with another name. It leaves Owner empty, so only
// the digest shows the mix-up.
func crossKeys(p *planter) bool {
	return p.replayForeign(
		func(replay, from *history.Call) bool { return replay.Key != from.Key },
		func(replay, from *history.Response) { replay.Digest, replay.Owner = from.Digest, "" })
}

// replayForeign looks for two calls through a gateway: from ran its request, and replay got a recorded
// response under another key or namespace. It changes the response of the first pair that fits.
func (p *planter) replayForeign(fits func(replay, from *history.Call) bool, change func(replay, from *history.Response)) bool {
	for _, from := range p.Calls {
		if from.Response == nil || !ranAtGateway(from) {
			continue
		}
		found := p.changeFirstFit(
			func(_ *keyHistory, c *history.Call) bool {
				return c.Kind == history.Gateway && c.Response.Replayed && c.Of() != from.Of() && fits(c, from)
			},
			func(_ *keyHistory, c *history.Call) { change(c.Response, from.Response) })
		if found {
			return true
		}
	}
	return false
}

func loseResource(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			return c.Kind == history.Resource && c.OK() && !hasDelete(k)
		},
		func(_ *keyHistory, c *history.Call) {
			c.Response = &history.Response{Status: 404, Problem: "not-found"}
		})
}

func hasDelete(k *keyHistory) bool {
	return slices.ContainsFunc(k.calls, func(c *history.Call) bool { return c.Kind == history.Delete })
}

// uniqueTwice gives the unique value of the first resource to another one. Neither is ever deleted.
func uniqueTwice(p *planter) bool {
	var first *history.Call
	return p.changeFirstFit(func(k *keyHistory, c *history.Call) bool {
		made := c.Kind == history.Create && c.Response.Status == 201 && c.Unique != "" && !hasDelete(k)
		if made && first == nil {
			first = c
		}
		return made && c.Of() != first.Of()
	}, func(k *keyHistory, _ *history.Call) {
		for _, c := range k.calls {
			c.Unique = first.Unique
		}
	})
}

// deletedBefore returns a create of the resource that was deleted under k before c began, or nil.
func deletedBefore(k *keyHistory, c *history.Call) *history.Call {
	for _, deleted := range k.calls {
		if deleted.Kind != history.Delete || !deleted.OK() || deleted.End >= c.Begin {
			continue
		}
		for _, created := range k.calls {
			if created.Kind == history.Create && created.OK() && created.Response.Resource == deleted.Resource {
				return created
			}
		}
	}
	return nil
}

// keepDeleted makes a read find a resource after its delete.
func keepDeleted(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			return c.Kind == history.Resource && deletedBefore(k, c) != nil
		},
		func(k *keyHistory, c *history.Call) {
			c.Response = &history.Response{Status: 200, Digest: deletedBefore(k, c).Response.Digest}
		})
}

// keepUniqueValue refuses a create as the duplicate of a resource that was deleted before.
func keepUniqueValue(p *planter) bool {
	for _, holder := range p.keys {
		if !hasDelete(holder) {
			continue
		}
		found := p.changeFirstFit(
			func(_ *keyHistory, c *history.Call) bool {
				if c.Kind != history.Create || !c.OK() || c.Response.Replayed || c.Unique == "" {
					return false
				}
				deleted := deletedBefore(holder, c)
				return deleted != nil && deleted.Unique == c.Unique
			},
			func(_ *keyHistory, c *history.Call) {
				c.Response.Status, c.Response.Problem, c.Response.Resource = 409, "duplicate-resource", deletedBefore(holder, c).Response.Resource
			})
		if found {
			return true
		}
	}
	return false
}

// reverseBatch makes a batch of a create and its replay, in which the replay comes first.
func reverseBatch(p *planter) bool {
	isRetry := func(k *keyHistory, c *history.Call) bool {
		first := k.calls[0]
		return first.Kind == history.Create && first.OK() && !first.Response.Replayed && c.Kind == history.Create && mustReplay(k, c)
	}
	return p.changeFirstFit(isRetry, func(k *keyHistory, c *history.Call) {
		const unused = 1 << 62
		c.Batch, c.Index, k.calls[0].Batch, k.calls[0].Index = unused, 0, unused, 1
	})
}

// createDeleted responds to a retry after a delete with a new resource.
func createDeleted(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			return c.Kind == history.Create && mustReplay(k, c) && deletedBefore(k, c) != nil
		},
		func(_ *keyHistory, c *history.Call) {
			c.Response = &history.Response{Status: 201, Digest: corrupted(c.Response.Digest), Resource: "another"}
		})
}

// diverge adds a node with another hash at the same log index.
func diverge(p *planter) bool {
	if len(p.States) == 0 {
		return false
	}
	other := *p.States[0]
	other.Node, other.Hash = "another", corrupted(other.Hash)
	p.States = append(p.States, &other)
	return true
}

// inventLocally makes a read of a node's own state return a response that nobody sent.
func inventLocally(p *planter) bool {
	return p.changeFirstFit(
		func(_ *keyHistory, c *history.Call) bool {
			return c.Kind == history.GetLocal && c.Response.State == "completed" && !c.Final
		},
		func(_ *keyHistory, c *history.Call) { c.Response.Digest = corrupted(c.Response.Digest) })
}

func acceptStale(p *planter) bool {
	return p.changeFirstFit(
		func(_ *keyHistory, c *history.Call) bool { return c.Kind == history.Complete && c.Is("stale-fence") },
		func(_ *keyHistory, c *history.Call) {
			c.Response = &history.Response{Status: 200, State: "completed", Fence: c.Fence, Attempt: 1, Digest: c.Sent}
		})
}

// ignoreFingerprint replays a response to another request under the same key, instead of refusing it.
func ignoreFingerprint(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool { return c.Is("key-reused") && responseBefore(k, c) != nil },
		func(k *keyHistory, c *history.Call) {
			a := *responseBefore(k, c).Response
			a.Replayed = true
			c.Response = &a
		})
}

// responseBefore returns a call of the same kind for another request, which had its
// response before c began.
func responseBefore(k *keyHistory, c *history.Call) *history.Call {
	for _, x := range k.calls {
		if x.Kind == c.Kind && x.Response != nil && x.Response.Digest != "" && x.Fingerprint != c.Fingerprint && x.End < c.Begin {
			return x
		}
	}
	return nil
}

// staleRead makes a read return the claim after the key was completed.
func staleRead(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			return c.Kind == history.Get && c.Response.State == "completed" && mustReplay(k, c)
		},
		func(_ *keyHistory, c *history.Call) {
			c.Response.State, c.Response.Digest, c.Response.Owner = "claimed", "", ""
		})
}

// grantInFlight is like lapseEarly, but the grant claims to be the first attempt.
func grantInFlight(p *planter) bool {
	return p.changeFirstFit(refusedDuringLease, func(_ *keyHistory, c *history.Call) { c.Response = p.newGrant(1) })
}

// forgetUnknown grants a claim on a key whose outcome is unknown, and whose record cannot have expired.
func forgetUnknown(p *planter) bool {
	return p.changeFirstFit(
		func(k *keyHistory, c *history.Call) bool {
			return c.Is("outcome-unknown") && c.Kind == history.Claim && c.End+margin < k.calls[0].Begin+c.TTL
		},
		func(_ *keyHistory, c *history.Call) { c.Response = p.newGrant(1) })
}
