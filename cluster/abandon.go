package cluster

import (
	"errors"
	"slices"

	"github.com/onced/onced/fsm"
)

// abandon releases the grant of a claim that failed, although it may have been applied. Otherwise
// the key would stay in flight, though nobody works on it.
// The state machine keeps a grant that another request of the same attempt has received too.
func (cm *committer) abandon(c *fsm.Command, cause error) {
	var u *unavailable
	if c.Kind != fsm.Kind_CLAIM || !errors.As(cause, &u) || !u.maybeApplied {
		return
	}
	request, places := c.RequestId, c.Places()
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
// It reads the record through the log, where this READ comes after all copies of the claim. It also
// releases a claim whose lease has expired, as nobody ran it.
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
