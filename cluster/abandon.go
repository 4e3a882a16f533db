package cluster

import (
	"errors"
	"slices"

	"github.com/onced/onced/fsm"
)

// abandon cleans up after Node.Begin has failed with cause. The client will not run its request, but
// the claim c may have been granted, and would hold the key for nothing. So abandon releases that
// grant in the background.
//
// Meanwhile the client may repeat its claim at another node, with the same attempt id. It then gets
// the same grant and runs, so the grant must stay. The order in the log decides this race:
//
//	c, repeat, RELEASE   the repeat marks the grant as received (Answered), so our RELEASE is refused
//	c, RELEASE, repeat   the key is free, and the repeat gets a new grant
//	repeat, c            the record has the request id that the other node made up, so we leave it alone
func (cm *committer) abandon(c *fsm.Command, cause error) {
	failure, ok := errors.AsType[*unavailable](cause)
	if c.Kind != fsm.Kind_CLAIM || !ok || !failure.maybeApplied {
		return
	}
	requestID, places := c.RequestId, c.Places() // the record may also be in c.FormerNamespace
	cm.spawn(func() {
		for tries := 0; cm.context.Err() == nil; tries++ {
			places = slices.DeleteFunc(places, func(place fsm.Key) bool { return cm.releaseUnused(requestID, place) })
			if len(places) == 0 {
				return
			}
			_ = cm.backOff(cm.context, tries, nil)
		}
	})
}

// releaseUnused tries once to release the grant of a request, even if its lease has expired. It returns
// true once there is nothing left to release. A local read could miss a claim that is still on its way.
// So it sends a READ through the log, which comes after every copy of the claim that takes effect.
func (cm *committer) releaseUnused(requestID []byte, place fsm.Key) bool {
	r, err := cm.commit(cm.context, &fsm.Command{Kind: fsm.Kind_READ, Namespace: place.Namespace, Key: place.Key})
	if err != nil {
		return false
	}
	rec := r.Outcome.Record
	ours := r.Outcome.Code == fsm.Code_OK && string(rec.GetRequestId()) == string(requestID)
	used := rec.GetState() == fsm.State_COMPLETED || rec.GetAnswered() || rec.GetFailed() // a client has received the grant
	if !ours || used {
		return true
	}
	_ = cm.releaseUndelivered(place, rec.Fence)
	return false // the next try sees whether it was released
}

// keepReleasing repeats the release of a grant whose client has disconnected, until the log has answered it. No client
// would repeat it, so an outage that outlasts one try would block a key although nothing has run.
func (cm *committer) keepReleasing(place fsm.Key, fence uint64) {
	cm.spawn(func() {
		for tries := 0; cm.backOff(cm.context, tries, nil) == nil; tries++ {
			if cm.releaseUndelivered(place, fence) == nil {
				return
			}
		}
	})
}

// releaseUndelivered is safe at any time: the state machine keeps a grant that a client has received.
func (cm *committer) releaseUndelivered(place fsm.Key, fence uint64) error {
	_, err := cm.commit(cm.context, &fsm.Command{Kind: fsm.Kind_RELEASE, Namespace: place.Namespace, Key: place.Key, Fence: fence, Unanswered: true})
	return err
}
