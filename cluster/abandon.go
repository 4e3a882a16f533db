package cluster

import (
	"errors"
	"slices"

	"github.com/onced/onced/fsm"
)

// abandon cleans up after a claim whose outcome is unknown. Its caller got an error and will not
// run the request, but the claim may have been granted. So abandon releases that grant in the
// background. The state machine refuses the release if a retry has received the same grant.
func (cm *committer) abandon(c *fsm.Command, cause error) {
	var u *unavailable
	if c.Kind != fsm.Kind_CLAIM || !errors.As(cause, &u) || !u.maybeApplied {
		return
	}
	request, places := c.RequestId, c.Places() // the key, in each namespace that may have its record
	cm.spawn(func() {
		for tries := 0; cm.context.Err() == nil; tries++ {
			places = slices.DeleteFunc(places, func(place fsm.Key) bool { return cm.releaseUnused(request, place) })
			if len(places) == 0 {
				return
			}
			_ = cm.backOff(cm.context, tries, nil)
		}
	})
}

// releaseUnused makes one try of abandon, and returns true once there is nothing left to release.
// It reads the record through the log, so it sees the effect of every copy of the claim that was
// sent. It also releases a claim whose lease has expired, as nobody ran it.
func (cm *committer) releaseUnused(request []byte, place fsm.Key) bool {
	r, err := cm.commit(cm.context, &fsm.Command{Kind: fsm.Kind_READ, Namespace: place.Namespace, Key: place.Key})
	if err != nil {
		return false
	}
	rec := r.outcome.Record
	if r.outcome.Code != fsm.Code_OK || rec.GetState() == fsm.State_COMPLETED || rec.GetAnswered() || rec.GetFailed() || string(rec.GetRequestId()) != string(request) {
		return true
	}
	_, _ = cm.commit(cm.context, &fsm.Command{Kind: fsm.Kind_RELEASE, Namespace: place.Namespace, Key: place.Key, Fence: rec.Fence, Unanswered: true})
	return false // the next try sees whether it was released
}
