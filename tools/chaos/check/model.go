package check

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/onced/onced/tools/chaos/history"
)

// This file is the model of one key: which responses onced may give in a state, and which states
// follow. linear.go searches with it for an order of the operations (operation.go) on each key.
// Read state first, and then step, which calls the rest:
//
//	reachable      what may have happened to the key before the operation, seen by no client
//	ifResponded     an operation with a response: claim, create, get, or write for all other calls
//	ifTookEffect   an operation without a response
//
// An operation has what was sent: op.fence, and op.sent, the digest of a response to record. It
// also has the response: op.result, op.responseFence, and op.digest, that of the recorded response that it shows.

// phase is the main part of a state. A key is free if it has no record, and unknown if its claim
// ended without a response.
type phase uint8

const (
	free phase = iota
	claimed
	unknown
	completed
)

var phaseNames = map[string]phase{"claimed": claimed, "unknown": unknown, "completed": completed}

// state is one possible state of a key, as far as clients can observe it.
//
// The checker goes through the calls in all orders that their times allow, and keeps the
// possible states after each (stateSet). A call without a response may or may not have taken
// effect, so it adds states. A response removes the states in which onced would not give
// it:
//
//	claim: granted with fence 1      claimed
//	complete: no response              claimed, or completed
//	claim: a replay                  completed
//	read: still claimed              none
//
// If no order leaves a state, the responses contradict each other, and the history is
// invalid.
type state struct {
	phase       phase
	surface     history.Kind // which API used the key: Create, Claim or Gateway
	fingerprint string
	attemptID   string
	policy      string // on_lapse: history.Retry or history.Block
	fence       uint64 // 0 if no client has seen it yet
	attempt     int
	lease, ttl  history.Nano
	digest      string // "" if no client has seen the response yet
	// released says that the last claim was released, and the record only stays because an attempt
	// may have run (afterRelease). So the phase is unknown, but any claim is granted.
	released bool
	// holder is the id of the call that holds the claim.
	holder uint64
	// unseenEnds says how the node may end the claim without any client seeing it. For example,
	// a gateway may store the upstream's response although its client gets no response.
	// unseenDigest is the digest of that response.
	unseenEnds   unseenEnds
	unseenDigest string
	grantedAt    history.Nano // earliest time of the grant

	// deadline is the earliest time at which the lease, or the record, may expire on exact clocks.
	//
	// expiredAt is the earliest time of the last expiry that this state assumes. For example, a
	// claim is sent at 5 s with a lease of 1 s, so deadline is 6 s. With a margin of 200 ms, the
	// state "the lease has expired" gets an expiredAt of 5.8 s. It cannot explain a call that ended
	// at 5.7 s. Whatever follows the expiry happens at 5.8 s or later: hence max(s.expiredAt, ...).
	deadline, expiredAt history.Nano
	highestFence        uint64 // of those that clients have seen on this key
	// resent is the last call that was granted the key but got no response. Its node may not have
	// learned of the grant, and may send the command to the leader again, until sentUntil. If the
	// lease or the record has expired by then, that copy is granted the key again.
	resent *operation
	// forgottenResponses has a line "surface fingerprint digest" for each response that an operator
	// has removed (onced key forget). A partitioned node may replay it until it reconnects.
	// It is a string so that states can be compared with ==.
	forgottenResponses string
}

// otherFence stands for a fence that no client has seen, and that differs from the one in a
// request. ifResponded uses it to try the case that the request's fence is stale.
const otherFence = 1<<64 - 1

// absent returns s without a record.
func (s state) absent() state {
	return state{expiredAt: s.expiredAt, highestFence: s.highestFence, resent: s.resent, forgottenResponses: s.forgottenResponses}
}

// forgotten returns s after an operator has forgotten the key.
func (s state) forgotten() state {
	left := s.absent()
	if s.phase == completed {
		left.forgottenResponses += forgottenPrefix(s.surface, s.fingerprint) + s.digest + "\n"
	}
	return left
}

// forgottenPrefix returns a line of forgottenResponses up to the digest.
func forgottenPrefix(surface history.Kind, fingerprint string) string {
	return fmt.Sprintf("%s %q ", surface, fingerprint)
}

// model says which states can follow which. In its methods, s is the state before the operation op.
//
// Nothing may expire before its earliestExpiry: with a margin of 200 ms and a steady clock, a lease
// of 1 s lasts at least 800 ms.
type model struct{ Options }

// maxResent bounds the search: a command that is sent again is granted the key at most
// three times between two operations.
const maxResent = 3

// reachable returns the states of from, and all that they may have reached by the end of op without
// any observed call: the lease or record expired, and a command that was sent again was granted
// the key.
func (m model) reachable(from stateSet, op *operation) stateSet {
	reached := stateSet{}
	var added []state
	reach := func(s state) {
		for _, next := range m.withUnseenEnds(s, op) {
			if reached.add(next) {
				added = append(added, next)
			}
		}
	}
	for s := range from.all {
		if s.expiredAt <= op.end { // or else s needs an expiry that cannot have happened before op ended
			reach(s)
		}
	}
	// Each round grants the resent command once more, in the states that the last round has added.
	for range maxResent {
		round := added
		added = nil
		for _, earlier := range round {
			if earlier.resent == nil || earlier.expiredAt > earlier.resent.sentUntil() {
				continue // no command is sent again, or no longer by the time of this state
			}
			for _, again := range m.ifTookEffect(earlier, earlier.resent) {
				reach(again)
			}
		}
	}
	return reached
}

// withUnseenEnds returns s and all states that it may have reached by the end of op without any
// client: the lease or the record expired, or the node that holds the claim ended it.
func (m model) withUnseenEnds(s state, op *operation) []state {
	all := []state{s}
	add := func(next state) {
		if next.expiredAt <= op.end {
			all = append(all, next)
		}
	}
	if s.phase == claimed || s.phase == unknown {
		m.endedByNode(s, add)
	}
	if s.phase == claimed {
		s.phase, s.expiredAt = unknown, max(s.expiredAt, m.earliestExpiry(s.grantedAt, s.deadline)) // the lease has expired
		s.deadline += s.ttl                                                                         // from here on, that of the record
		add(s)
	}
	if s.phase == unknown || s.phase == completed {
		add(m.expired(s, s.deadline))
	}
	return all
}

// expired returns s after its record has expired, which it does at about this time.
func (m model) expired(s state, at history.Nano) state {
	s.expiredAt = max(s.expiredAt, m.earliestExpiry(s.grantedAt, at))
	return s.absent()
}

// endedByNode adds the states that s.unseenEnds allows: those right after the node ended the
// claim, and those after that record expired.
func (m model) endedByNode(s state, add func(state)) {
	if s.unseenEnds&mayRelease != 0 {
		// A node releases a grant that it could not deliver. That did no work, even if its lease has expired.
		earlierMayHaveRun := s.attempt > 1
		for _, next := range s.afterRelease(earlierMayHaveRun, s.grantedAt) {
			add(next)
			if next.released {
				add(m.expired(next, next.deadline))
			}
		}
	}
	if s.unseenEnds&mayComplete != 0 {
		add(s.completedWith(s.unseenDigest, s.grantedAt))
		add(m.expired(s, s.grantedAt+s.ttl))
	}
	if s.unseenEnds&mayFail != 0 && s.phase == claimed {
		next := s
		next.phase, next.unseenEnds, next.holder = unknown, s.unseenEnds&^mayFail, 0
		next.deadline = max(s.expiredAt, s.grantedAt) + s.ttl
		add(next)
		add(m.expired(s, s.grantedAt+s.ttl))
	}
}

// afterRelease returns the states that a release of s may lead to. With the policy Retry, the record
// stays if an attempt may have done the work: an earlier one, or one whose lease has expired. A
// gateway also keeps it after some responses of the service, which the history does not tell apart.
func (s state) afterRelease(mayHaveRun bool, at history.Nano) []state {
	kept := s
	kept.phase, kept.released, kept.holder, kept.unseenEnds, kept.unseenDigest = unknown, true, 0, 0, ""
	if s.phase == claimed {
		kept.deadline = max(s.expiredAt, at) + s.ttl
	}
	switch {
	case s.policy == history.Retry && mayHaveRun:
		return []state{kept}
	case s.policy == history.Retry && s.surface == history.Gateway:
		return []state{s.absent(), kept}
	}
	return []state{s.absent()}
}

// completedWith returns s after a response with this digest was recorded, not before at.
func (s state) completedWith(digest string, at history.Nano) state {
	s.phase, s.digest, s.released = completed, digest, false
	s.unseenEnds, s.unseenDigest, s.holder = 0, "", 0
	s.deadline = max(s.expiredAt, at) + s.ttl
	return s
}

// step returns every state that op can lead to from a state in from. It returns none if op's response
// is impossible.
func (m model) step(from stateSet, op *operation) stateSet {
	next := stateSet{}
	keep := func(states ...state) {
		for _, s := range states {
			if s.resent != nil && s.resent.sentUntil() < op.begin {
				s.resent = nil // its node has stopped sending it
			}
			next.add(s)
		}
	}
	for before := range m.reachable(from, op).all {
		if op.result == noResponse {
			keep(m.ifTookEffect(before, op)...)
		} else {
			keep(m.ifResponded(before, op)...)
		}
	}
	for s := range from.all {
		if op.result == noResponse && s.expiredAt <= op.end {
			keep(s) // it may have had no effect
		}
	}
	return next
}

// ifResponded returns the states that op leads to from s, or none if s does not allow its response.
func (m model) ifResponded(s state, op *operation) []state {
	switch op.kind {
	case history.Claim:
		return m.claim(s, op)
	case history.Create:
		return m.create(s, op)
	case history.Get:
		return m.get(s, op)
	}
	// All other calls are writes. Their response must be the one that the model wants.
	var next []state
	if all, want := m.write(s, op); want == op.result {
		next = all
	}
	if s.fence == 0 && s.phase != free && op.fence > s.highestFence {
		// The record's fence is unknown, because its grant got no response. m.write above assumed that
		// it is op.fence (withFence). Now try the other case: it differs, and remains unknown.
		other := s
		other.fence = otherFence
		if all, want := m.write(other, op); want == op.result {
			for _, after := range all {
				after.fence = 0
				next = append(next, after)
			}
		}
	}
	return next
}

// onlyIf returns s as the only next state if the response is allowed, and otherwise no state.
func onlyIf(s state, allowed bool) []state {
	if !allowed {
		return nil
	}
	return []state{s}
}

// withFence reports whether s has this fence. If no client has seen the fence of s yet, any new one
// fits, and the returned state has it.
func withFence(s state, fence uint64) (state, bool) {
	if s.fence == 0 && fence > s.highestFence {
		s.fence, s.highestFence = fence, fence
	}
	return s, s.fence == fence
}

// matches reports whether op is the same request as the one in the record.
func (s state) matches(op *operation) bool {
	return s.surface == op.surface && s.fingerprint == op.fingerprint
}

// claim returns the states that the response to a claim leads to.
func (m model) claim(s state, op *operation) []state {
	switch op.result {
	case keyReused:
		return m.reused(s, op)
	case replayed:
		return m.replay(s, op)
	case inProgress:
		sameAttempt := op.attemptID != "" && s.attemptID == op.attemptID
		return onlyIf(s, s.phase == claimed && s.matches(op) && !sameAttempt)
	case outcomeUnknown:
		return onlyIf(s, s.phase == unknown && s.matches(op) && s.policy == history.Block)
	case granted:
		return m.grant(s, op)
	}
	return nil
}

// reused allows the response key-reused if the key belongs to another request, or did before
// it was forgotten.
func (m model) reused(s state, op *operation) []state {
	for line := range strings.Lines(s.forgottenResponses) {
		if !strings.HasPrefix(line, forgottenPrefix(op.surface, op.fingerprint)) {
			// The forgotten response was for another request. A partitioned node may still have it.
			return []state{s}
		}
	}
	freeForRequest := s.phase == free || s.released && op.kind == history.Claim
	return onlyIf(s, !freeForRequest && !s.matches(op))
}

// replay allows a replay of the key's response, or of a forgotten one.
func (m model) replay(s state, op *operation) []state {
	if s.phase == completed && s.matches(op) {
		next, ok := s, true
		if op.responseFence != 0 {
			next, ok = withFence(s, op.responseFence)
		}
		next.digest = cmp.Or(next.digest, op.digest)
		if ok && next.digest == op.digest {
			return []state{next}
		}
	}
	request := forgottenPrefix(op.surface, op.fingerprint)
	forgotten := strings.Contains(s.forgottenResponses, request+op.digest+"\n")
	forgottenUnseen := strings.Contains(s.forgottenResponses, request+"\n") // its digest may be any
	return onlyIf(s, forgotten || forgottenUnseen)
}

// grant allows a grant to the holder of the claim, or a new grant with a higher fence.
func (m model) grant(s state, op *operation) []state {
	switch {
	case s.phase == claimed && s.matches(op):
		// The holder gets its own grant again: the same call, whose node sent the command
		// twice, or another call of the same attempt, whose response is marked repeated.
		sameCall := s.holder == op.call.ID
		sameAttempt := op.attemptID != "" && op.attemptID == s.attemptID
		if !sameCall && !sameAttempt {
			return nil
		}
		if mustBeRepeated := !sameCall; op.repeated != mustBeRepeated {
			return nil
		}
		next, ok := withFence(s, op.responseFence)
		next.unseenEnds, next.unseenDigest = op.unseenEnds, op.unseenDigest
		return onlyIf(next, ok && op.attempt == s.attempt)
	case !m.grantable(s, op):
		return nil
	case op.repeated, op.responseFence <= s.highestFence, op.attempt != nextAttempt(s):
		return nil // the response is not that of a new grant
	}
	next := m.afterGrant(s, op)
	next.fence, next.highestFence = op.responseFence, op.responseFence
	return []state{next}
}

// grantable reports whether op gets the key. An unknown outcome blocks the key, except under
// the policy Retry, and except for the call that held the claim: its node sends the command
// again only while it has no response, so the work has not begun.
func (m model) grantable(s state, op *operation) bool {
	if s.phase == free || s.released {
		return true
	}
	return s.phase == unknown && s.matches(op) && (s.policy == history.Retry || s.holder == op.call.ID)
}

func nextAttempt(s state) int {
	if s.phase == free {
		return 1
	}
	return s.attempt + 1
}

// afterGrant returns s after a grant whose fence no client has seen.
func (m model) afterGrant(s state, op *operation) state {
	next := s.absent()
	next.phase, next.surface, next.fingerprint, next.attemptID, next.policy = claimed, op.surface, op.fingerprint, op.attemptID, op.policy
	next.attempt, next.lease, next.ttl = nextAttempt(s), op.lease, op.ttl
	next.holder, next.unseenEnds, next.unseenDigest = op.call.ID, op.unseenEnds, op.unseenDigest
	next.grantedAt = max(op.begin, s.expiredAt)
	next.deadline = next.grantedAt + op.lease
	if op.result == noResponse {
		next.resent = op
	}
	return next
}

// create returns the states that the response to POST /create leads to. A copy of the call may already
// have created the resource, unseen.
func (m model) create(s state, op *operation) []state {
	switch op.result {
	case keyReused:
		return m.reused(s, op)
	case replayed:
		return m.replay(s, op)
	case created:
		createdByThisCall := s.phase == completed && s.holder == op.call.ID && s.matches(op)
		if createdByThisCall && (s.digest == "" || s.digest == op.digest) {
			s.digest = op.digest
			return []state{s}
		}
		next := m.afterCreate(s, op)
		next.digest = op.digest
		return onlyIf(next, s.phase == free)
	}
	return nil
}

// afterCreate returns s after a create, which claims and completes the key in one step.
func (m model) afterCreate(s state, op *operation) state {
	next := m.afterGrant(s, op).completedWith("", op.begin)
	next.holder = op.call.ID
	return next
}

// get allows the response to a read if it shows the record of s.
func (m model) get(s state, op *operation) []state {
	if op.result == absent {
		return onlyIf(s, s.phase == free)
	}
	if op.result != found || s.phase == free {
		return nil
	}
	next, sameFence := withFence(s, op.responseFence)
	if !sameFence || s.phase != phaseNames[op.state] || s.attempt != op.attempt {
		return nil
	}
	if next.phase == completed {
		next.digest = cmp.Or(next.digest, op.digest)
		return onlyIf(next, next.digest == op.digest)
	}
	return []state{next}
}

// write returns the states that a write (any call but a claim, create or read) may lead to, and the
// result that it must have.
func (m model) write(s state, op *operation) ([]state, result) {
	fenced, fenceIsCurrent := withFence(s, op.fence)
	byOperator := op.kind == history.Resolve || op.kind == history.Forget
	if s.phase == free {
		fenceIsCurrent = false
	}
	if s.released && !byOperator { // only an operator can still use the fence of a released claim
		fenceIsCurrent = false
	}
	switch {
	case op.kind != history.Release:
		next, want := m.writeExceptRelease(s, fenced, fenceIsCurrent, op)
		return []state{next}, want
	case !fenceIsCurrent: // a release with a stale fence succeeds, and changes nothing
		return []state{s}, done
	case s.phase == completed:
		return []state{s}, stale
	}
	mayHaveRun := s.attempt > 1 || s.phase == unknown
	return fenced.afterRelease(mayHaveRun, op.begin), done
}

// writeExceptRelease handles the writes that have one next state. fenceIsCurrent says whether op has
// the fence of the record. next is a copy of s. If the fence of s was unknown, next assumes that it
// is op's (withFence). A write with a stale fence returns s, and so drops that assumption.
func (m model) writeExceptRelease(s, next state, fenceIsCurrent bool, op *operation) (state, result) {
	now := max(op.begin, s.expiredAt)
	switch op.kind {
	case history.Renew:
		if !fenceIsCurrent || s.phase != claimed {
			return s, stale
		}
		next.deadline = max(next.deadline, now+op.lease)
		next.unseenEnds &^= mayRelease // its client has the grant, so the node does not release it
		return next, done
	case history.Complete:
		return m.complete(s, next, fenceIsCurrent, op)
	case history.Note:
		if !fenceIsCurrent || s.phase == completed {
			return s, stale
		}
		return next, done
	case history.Fail:
		if !fenceIsCurrent || s.phase == completed {
			return s, stale
		}
		if s.phase == claimed {
			next.phase, next.deadline = unknown, now+s.ttl
		}
		next.holder, next.unseenEnds, next.unseenDigest = 0, 0, ""
		return next, done
	case history.Resolve:
		return m.resolve(s, next, fenceIsCurrent, op)
	case history.Forget:
		switch {
		case s.phase == free:
			return s, absent
		case !fenceIsCurrent:
			return s, stale
		case s.phase == claimed && !op.force:
			return next, inProgress
		}
		return next.forgotten(), done
	}
	panic(fmt.Sprintf("the model knows no %s", op.kind))
}

// complete is accepted as long as the fence is current, even after the lease has expired.
func (m model) complete(s, next state, fenceIsCurrent bool, op *operation) (state, result) {
	switch {
	case !fenceIsCurrent, op.result == done && op.digest != op.sent: // a success must show what was sent
		return s, stale
	case s.phase != completed:
		return next.completedWith(op.sent, op.begin), done
	case s.digest == "" || s.digest == op.sent: // the same response again
		next.digest = op.sent
		return next, done
	}
	return s, stale
}

// resolve is an operator's decision on an unknown outcome: a response to record, or with op.retry
// the removal of the record.
func (m model) resolve(s, next state, fenceIsCurrent bool, op *operation) (state, result) {
	switch {
	case s.phase == free:
		return s, absent
	case !fenceIsCurrent:
		return s, stale
	case s.phase == claimed:
		return next, inProgress
	case !op.retry:
		return m.complete(s, next, fenceIsCurrent, op)
	case s.phase == completed:
		return s, stale
	}
	return next.absent(), done
}

// ifTookEffect returns the states that an operation without a response may have led to from s, apart
// from s itself.
func (m model) ifTookEffect(s state, op *operation) []state {
	switch op.kind {
	case history.Claim:
		if m.grantable(s, op) {
			return []state{m.afterGrant(s, op)}
		}
		return nil
	case history.Create:
		if s.phase == free {
			return []state{m.afterCreate(s, op)}
		}
		return nil
	}
	definite := *op // the write, as if it had succeeded
	definite.result, definite.digest = done, op.sent
	if all, want := m.write(s, &definite); want == done {
		return slices.DeleteFunc(all, func(next state) bool { return next == s })
	}
	return nil
}
