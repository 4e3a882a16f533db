package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/onced/onced/tools/chaos/history"
)

// The checker looks for an order of the operations on a key that explains all their responses. This
// file turns the calls of the history into such operations. Most calls are one operation. There are
// three exceptions:
//
//   - A call that changes nothing and shows nothing is left out, such as a read without a response.
//   - A request to the gateway is two: the claim, and its end (gatewayOperations).
//   - A slow claim or create may have been granted twice (secondGrant).

// result is the outcome of an operation in the model.
type result uint8

// The comments name the kinds of calls that can have each result.
const (
	noResponse     result = iota // it may or may not take effect
	granted                      // claim
	replayed                     // claim, create
	inProgress                   // claim, resolve, forget
	keyReused                    // claim, create
	outcomeUnknown               // claim
	created                      // create
	done                         // every write
	stale                        // every write
	absent                       // get, resolve, forget
	found                        // get
	ignored                      // it has no effect, and its response says nothing about the key
)

// operation is one step on a key. It takes effect at one moment between begin and end. If it was
// left without a response, it may never do so.
type operation struct {
	call  *history.Call
	kind  history.Kind
	begin history.Nano
	end   history.Nano // Never if it may take effect at any time

	// What was sent.
	surface     history.Kind // which API was used: Create, Claim or Gateway
	fingerprint string
	attemptID   string
	policy      string
	lease, ttl  history.Nano
	fence       uint64
	sent        string // digest of the response
	retry       bool
	force       bool

	// The response.
	result        result
	responseFence uint64 // 0 if the response has none
	attempt       int
	digest        string
	state         string
	repeated      bool

	// What the node may still do with a granted claim.
	unseenEnds   unseenEnds
	unseenDigest string // digest of the response for mayComplete
}

// unseenEnds is a set of ways in which a node may end a claim without telling any client. For
// example, a client disconnects while its claim is granted. The node may then release the key
// (mayRelease), or be killed before it does. The order that the checker looks for may contain
// either.
type unseenEnds uint8

const (
	mayRelease unseenEnds = 1 << iota
	mayFail
	mayComplete
)

// longestSent is how long a node may send the command of a call. It is more than --max-wait and --request-timeout together.
const longestSent = history.Nano(45 * time.Second)

// sentUntil returns the latest time at which a node may send the command: the end of the call, but
// at most longestSent after it began.
func (op *operation) sentUntil() history.Nano {
	return min(op.end, op.begin+longestSent)
}

// readOnly reports whether the operation, given its response, changes nothing. If a history has a valid
// order, it still has one without this operation.
func (op *operation) readOnly() bool {
	switch op.result {
	case replayed, inProgress, keyReused, outcomeUnknown, stale, absent, found:
		return true
	}
	return false
}

// operations returns the operations on one key, ordered by begin.
func operations(calls []*history.Call, effects []*history.Effect, options Options) (all []*operation) {
	var secondGrants []*operation
	operatorActs := slices.ContainsFunc(calls, func(c *history.Call) bool { return c.Kind == history.Forget || c.Kind == history.Resolve })
	atUpstream := map[uint64]*history.Effect{} // the first effect of each call
	for _, e := range effects {
		if e.Where == upstream && atUpstream[e.Call] == nil {
			atUpstream[e.Call] = e
		}
	}
	for _, c := range calls {
		var ops []*operation
		switch c.Kind {
		case history.GetLocal: // a weaker promise, with a rule of its own
		case history.Resource, history.Delete: // they leave the key as it is (resources.go)
		case history.Gateway:
			ops = gatewayOperations(c, atUpstream[c.ID])
		default:
			ops = []*operation{operationWithResponse(c)}
		}
		for _, op := range ops {
			if op.result != ignored {
				all = append(all, op)
			}
			if op.mayBeGrantedTwice(options, operatorActs) {
				secondGrants = append(secondGrants, op.secondGrant())
			}
		}
	}
	all = append(all, secondGrants...)
	slices.SortStableFunc(all, func(a, b *operation) int { return cmp.Compare(a.begin, b.begin) })
	return all
}

const (
	// upstream is the Where of an effect at the service behind the gateway.
	upstream = "upstream"
	// Unsent is the Failure of a call of which nothing was sent.
	Unsent = "unsent"
)

// sentOperation returns the operation with what c has sent, and without its response.
func sentOperation(c *history.Call) *operation {
	op := &operation{
		call: c, kind: c.Kind, begin: c.Begin, end: history.Never, surface: history.Claim, fingerprint: c.Fingerprint,
		attemptID: c.AttemptID, policy: c.Policy, lease: c.Lease, ttl: c.TTL, fence: c.Fence, sent: c.Sent, retry: c.Retry, force: c.Force,
	}
	switch c.Kind {
	case history.Create:
		op.surface = history.Create
	case history.Gateway:
		op.surface, op.kind = history.Gateway, history.Claim
	}
	return op
}

// operationWithResponse returns the operation with the response to c, if that is definite.
func operationWithResponse(c *history.Call) *operation {
	op := sentOperation(c)
	switch a := c.Response; {
	case c.Kind == history.Create && c.Is(erased): // it may have created the resource, and its node has repeated the command after the erase
		op.end = c.End
	case !c.Ambiguous():
		op.end, op.result = c.End, resultOf(c)
		op.responseFence, op.attempt, op.digest, op.state, op.repeated = a.Fence, a.Attempt, a.Digest, a.State, a.Repeated
	case c.Failure == Unsent, c.Kind == history.Get, c.Kind == history.Renew, c.Kind == history.Note:
		op.result = ignored // without a response, these explain no other response
	case c.Kind == history.Claim: // the node releases a grant that it cannot deliver
		op.unseenEnds = mayRelease
	}
	return op
}

// resultOfProblem has the problems that say something about a key.
var resultOfProblem = map[string]result{
	"in-progress": inProgress, "key-reused": keyReused, "outcome-unknown": outcomeUnknown, "stale-fence": stale, "key-unknown": absent,
}

// resultOf returns the result of a definite response.
func resultOf(c *history.Call) result {
	switch a := c.Response; {
	case a.Problem != "" && !c.IsRecordedRefusal():
		return cmp.Or(resultOfProblem[a.Problem], ignored)
	case c.Kind == history.Claim && a.Status == 201:
		return granted
	case c.Kind == history.Claim, a.Replayed && (c.Kind == history.Create || c.Kind == history.Gateway):
		return replayed
	case c.Kind == history.Create:
		return created
	case c.Kind == history.Gateway:
		return ignored
	case c.Kind == history.Get:
		return found
	}
	return done
}

// gatewayOperations splits a request to the gateway into the claim and its end. effect is the
// request as the upstream saw it, or nil. The claim's end is the complete or release that follows
// it. The effect shows which claim was granted, and when:
//
//	 0 ms   the request is sent
//	10 ms   it reaches the upstream with fence 7   so fence 7 was granted between 0 and 10 ms
//	30 ms   the client gets the response             so it was completed between 10 and 30 ms
func gatewayOperations(c *history.Call, effect *history.Effect) []*operation {
	claim := sentOperation(c)
	switch {
	case effect == nil && c.Failure == Unsent:
		return nil
	case effect == nil && !c.Ambiguous() && !heldClaim(c): // a replay, or a refusal
		return []*operation{operationWithResponse(c)}
	case effect == nil: // if the claim was granted, the node releases it, or records an unknown outcome
		claim.unseenEnds = mayRelease | mayFail
		return []*operation{claim}
	}
	claim.result, claim.begin, claim.end = granted, min(c.Begin, effect.Begin), effect.Begin
	claim.responseFence, claim.attempt = effect.Fence, effect.Attempt
	end := &operation{call: c, begin: effect.Begin, end: max(effect.Begin, c.End), surface: history.Gateway, fence: effect.Fence, result: done}
	gotResponse := c.Response != nil && c.Response.Problem == "" // of the upstream
	switch {
	case effect.Result == history.Responded && gotResponse && !c.Response.Replayed:
		end.kind, end.sent, end.digest, end.state = history.Complete, effect.Digest, c.Response.Digest, "completed"
		return []*operation{claim, end}
	case effect.Result == history.Declined && gotResponse:
		end.kind = history.Release
		return []*operation{claim, end}
	// In the other cases the client has not seen how the claim ended. The node records what the
	// upstream has responded, if that has arrived, and otherwise an unknown outcome.
	case effect.Result == history.Responded:
		claim.unseenEnds, claim.unseenDigest = mayComplete|mayFail, effect.Digest
	case effect.Result == history.Declined:
		claim.unseenEnds = mayRelease | mayFail
	default:
		claim.unseenEnds = mayFail
	}
	return []*operation{claim}
}

// heldClaim reports whether the gateway's response shows that the request held the claim.
func heldClaim(c *history.Call) bool {
	fromUpstream := c.Response.Problem == "" && !c.Response.Replayed
	return fromUpstream || c.Response.Status == 504 || c.Is("upstream-unreachable") || c.Is("upstream-failed")
}

// mayBeGrantedTwice reports whether a claim or create with a response may also have caused a grant that
// its client has not seen. A node sends a command to the leader until it has a response:
//
//	0.0 s   the first copy is granted the key for 1 s, and the response is lost
//	1.1 s   the lease has expired, so the second copy is granted the key again
//
// The client sees only the grant at 1.1 s. That needs a call that took about as long as the lease,
// or for a create as long as the ttl. options say how much shorter it may be. If an operator may have
// ended the first grant (operatorActs), a call of any length can be granted twice.
func (op *operation) mayBeGrantedTwice(options Options, operatorActs bool) bool {
	grantLasts := op.lease
	if op.kind == history.Create {
		grantLasts = op.ttl
	}
	responded := op.result != noResponse && op.result != ignored
	firstMayHaveEnded := operatorActs || options.mayHaveExpired(op.begin, grantLasts, op.end)
	return responded && (op.kind == history.Claim || op.kind == history.Create) && firstMayHaveEnded
}

// secondGrant returns the extra grant that the client has not seen: op without its response. It may
// take effect before op does, like the grant at 0.0 s above.
func (op *operation) secondGrant() *operation {
	again := *op
	again.result, again.unseenEnds, again.responseFence, again.attempt, again.digest = noResponse, 0, 0, 0, ""
	return &again
}
