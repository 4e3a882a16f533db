package check

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/onced/onced/tools/chaos/history"
)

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
// The judge goes through the calls in all orders that their times allow, and keeps every
// state that is possible after each. A call without an answer may or may not have taken
// effect, so it adds states. An answer removes the states in which onced would not give
// it:
//
//	claim: granted with fence 1      claimed
//	complete: no answer              claimed, or completed
//	claim: a replay                  completed
//	read: still claimed              none
//
// If no order leaves a state, the answers contradict each other, and the history is
// invalid.
type state struct {
	phase       phase
	surface     history.Kind // how the key was used: Create, Claim or Gateway
	fingerprint string
	attemptID   string
	policy      string
	fence       uint64 // 0 if no client has seen it yet
	attempt     int
	lease, ttl  history.Nano
	digest      string // "" if no client has seen the response yet
	// released says that the last claim was released, and the record only stays because an attempt
	// may have run. The key is free for any claim.
	released bool
	// holder is the id of the call that holds the claim.
	holder uint64
	// unseenEnds says how the node may end the claim without any client seeing it. For example,
	// a gateway may store the upstream's response although its client gets no answer.
	// unseenDigest is the digest of that response.
	unseenEnds   unseenEnds
	unseenDigest string
	grantedAt    history.Nano // earliest time of the grant

	// deadline is the earliest time at which the lease, or the record, may expire. expiredAt is the
	// earliest time of the last expiry that no client observed. A call that follows the
	// expiry cannot have ended before that.
	deadline, expiredAt history.Nano
	highestFence        uint64
	// resent is the last call that was granted the key but got no answer. Its node may
	// send the command again, and so be granted the key again.
	resent *operation
	// forgottenAnswers has a line "surface fingerprint digest" for each response that was forgotten.
	// A node that is cut off may replay it until it reconnects.
	forgottenAnswers string
}

// otherFence stands for an unseen fence that differs from the one in a request.
const otherFence = 1<<64 - 1

// absent returns s without a record.
func (s state) absent() state {
	return state{expiredAt: s.expiredAt, highestFence: s.highestFence, resent: s.resent, forgottenAnswers: s.forgottenAnswers}
}

// forgotten returns s after an operator has forgotten the key.
func (s state) forgotten() state {
	left := s.absent()
	if s.phase == completed {
		left.forgottenAnswers += forgottenPrefix(s.surface, s.fingerprint) + s.digest + "\n"
	}
	return left
}

// forgottenPrefix returns a line of forgottenAnswers up to the digest.
func forgottenPrefix(surface history.Kind, fingerprint string) string {
	return fmt.Sprintf("%s %q ", surface, fingerprint)
}

// model says which states can follow which. In its methods, o is an operation, b the state before
// it, and n the next state. margin is how far the clocks of a majority may differ. Nothing may
// expire earlier than that allows: with 200 ms, a lease of 1 s lasts at least 800 ms.
type model struct{ margin history.Nano }

// maxResent bounds the search: a command that is sent again is granted the key at most
// three times between two operations.
const maxResent = 3

// reachable returns s and all states that it may have reached by the end of o without any
// observed call: the lease or record expired, and a command that was sent again was
// granted the key.
func (m model) reachable(s state, o *operation) []state {
	all := m.withUnseenEnds(s, o)
	for next, times := all, 0; len(next) > 0 && times < maxResent; times++ {
		from := next
		next = nil
		for _, b := range from {
			if b.resent == nil || b.expiredAt > b.resent.sentUntil() {
				continue
			}
			for _, again := range m.ifTookEffect(b, b.resent) {
				next = append(next, m.withUnseenEnds(again, o)...)
			}
		}
		next = slices.DeleteFunc(next, func(b state) bool {
			return slices.ContainsFunc(all, func(a state) bool { return a.covers(b) })
		})
		all = append(all, next...)
	}
	return all
}

// covers reports whether everything that can follow b can also follow a. They may differ
// only in their times, and a's must not be later.
func (a state) covers(b state) bool {
	if a.expiredAt > b.expiredAt || a.grantedAt > b.grantedAt || a.deadline > b.deadline {
		return false
	}
	a.expiredAt, a.grantedAt, a.deadline = b.expiredAt, b.grantedAt, b.deadline
	return a == b
}

// withUnseenEnds returns s and all states that it may have reached by the end of o without any
// client: the lease or the record expired, or the node that holds the claim ended it.
func (m model) withUnseenEnds(s state, o *operation) []state {
	all := []state{s}
	add := func(b state) {
		if b.expiredAt <= o.end {
			all = append(all, b)
		}
	}
	if s.phase == claimed || s.phase == unknown {
		m.endedByNode(s, add)
	}
	if s.phase == claimed {
		s.phase, s.expiredAt = unknown, max(s.expiredAt, s.deadline-m.margin) // the lease has expired
		s.deadline += s.ttl
		add(s)
	}
	if s.phase == unknown || s.phase == completed {
		add(m.expired(s, s.deadline))
	}
	return all
}

// expired returns s after its record has expired, which it does at about this time.
func (m model) expired(s state, at history.Nano) state {
	s.expiredAt = max(s.expiredAt, at-m.margin)
	return s.absent()
}

// endedByNode adds the states that s.unseenEnds allows: those right after the node ended the
// claim, and those after that record expired.
func (m model) endedByNode(s state, add func(state)) {
	if s.unseenEnds&mayRelease != 0 {
		// A node releases a grant that it could not deliver. That did no work, even if its lease has expired.
		for _, b := range s.afterRelease(s.attempt > 1, s.grantedAt) {
			add(b)
			if b.released {
				add(m.expired(b, b.deadline))
			}
		}
	}
	if s.unseenEnds&mayComplete != 0 {
		add(s.completedWith(s.unseenDigest, s.grantedAt))
		add(m.expired(s, s.grantedAt+s.ttl))
	}
	if s.unseenEnds&mayFail != 0 && s.phase == claimed {
		b := s
		b.phase, b.unseenEnds, b.holder = unknown, s.unseenEnds&^mayFail, 0
		b.deadline = max(s.expiredAt, s.grantedAt) + s.ttl
		add(b)
		add(m.expired(s, s.grantedAt+s.ttl))
	}
}

// afterRelease returns the states that a release of s may lead to. With the policy Retry, the record
// stays if an attempt may have done the work: an earlier one, or one whose lease has expired. A
// gateway also keeps it after some answers of the service, which the history does not tell apart.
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

func (s state) completedWith(digest string, at history.Nano) state {
	s.phase, s.digest, s.released = completed, digest, false
	s.unseenEnds, s.unseenDigest, s.holder = 0, "", 0
	s.deadline = max(s.expiredAt, at) + s.ttl
	return s
}

// step returns every state that o can lead to from s. It returns none if o's answer is
// impossible.
func (m model) step(s state, o *operation) []state {
	if s.expiredAt > o.end {
		return nil
	}
	var next []state
	for _, b := range m.reachable(s, o) {
		if o.result == unanswered {
			next = append(next, m.ifTookEffect(b, o)...)
		} else {
			next = append(next, m.answer(b, o)...)
		}
	}
	if o.result == unanswered {
		next = append(next, s)
	}
	for i := range next {
		if r := next[i].resent; r != nil && r.sentUntil() < o.begin {
			next[i].resent = nil
		}
	}
	return next
}

// answer returns the states that o leads to from b, and whether b allows o's answer.
func (m model) answer(b state, o *operation) []state {
	switch o.kind {
	case history.Claim:
		return m.claim(b, o)
	case history.Create:
		return m.create(b, o)
	case history.Get:
		return m.get(b, o)
	}
	var next []state
	if all, r := m.writes(b, o); r == o.result {
		next = all
	}
	if b.fence == 0 && b.phase != free && o.fence > b.highestFence {
		// The record's fence has not been seen, so it may also be another one than o's.
		other := b
		other.fence = otherFence
		if all, r := m.writes(other, o); r == o.result {
			for _, n := range all {
				n.fence = 0
				next = append(next, n)
			}
		}
	}
	return next
}

// onlyIf returns s as the only next state if the answer is allowed, and otherwise no state.
func onlyIf(s state, allowed bool) []state {
	if !allowed {
		return nil
	}
	return []state{s}
}

// hasFence reports whether b's fence is f. If no client has seen the fence yet, it is f
// from now on.
func hasFence(b state, f uint64) (state, bool) {
	if b.fence == 0 && f > b.highestFence {
		b.fence, b.highestFence = f, f
	}
	return b, b.fence == f
}

func (b state) matches(o *operation) bool {
	return b.surface == o.surface && b.fingerprint == o.fingerprint
}

// claim checks in the same order as the state machine: another request, completed, the
// same attempt, expired or unknown, in flight.
func (m model) claim(b state, o *operation) []state {
	switch o.result {
	case keyReused:
		return m.reused(b, o)
	case replayed:
		return m.replay(b, o)
	case inProgress:
		same := o.attemptID != "" && b.attemptID == o.attemptID
		return onlyIf(b, b.phase == claimed && b.matches(o) && !same)
	case outcomeUnknown:
		return onlyIf(b, b.phase == unknown && b.matches(o) && b.policy == history.Block)
	case granted:
		return m.grant(b, o)
	}
	return nil
}

// reused allows the answer key-reused if the key belongs to another request, or did before
// it was forgotten.
func (m model) reused(b state, o *operation) []state {
	for line := range strings.Lines(b.forgottenAnswers) {
		if !strings.HasPrefix(line, forgottenPrefix(o.surface, o.fingerprint)) {
			return []state{b}
		}
	}
	freeForRequest := b.phase == free || b.released && o.kind == history.Claim
	return onlyIf(b, !freeForRequest && !b.matches(o))
}

// replay allows a replay of the key's response, or of a forgotten one.
func (m model) replay(b state, o *operation) []state {
	if b.phase == completed && b.matches(o) {
		n, ok := b, true
		if o.answerFence != 0 {
			n, ok = hasFence(b, o.answerFence)
		}
		n.digest = cmp.Or(n.digest, o.digest)
		if ok && n.digest == o.digest {
			return []state{n}
		}
	}
	request := forgottenPrefix(o.surface, o.fingerprint)
	forgotten := strings.Contains(b.forgottenAnswers, request+o.digest+"\n")
	forgottenUnseen := strings.Contains(b.forgottenAnswers, request+"\n") // its digest may be any
	return onlyIf(b, forgotten || forgottenUnseen)
}

func (m model) grant(b state, o *operation) []state {
	switch {
	case b.phase == claimed && b.matches(o):
		// The holder gets its own grant again: the same call, whose node sent the command
		// twice, or another call of the same attempt, whose answer is marked repeated.
		sameCall := b.holder == o.call.ID
		sameAttempt := o.attemptID != "" && o.attemptID == b.attemptID
		allowed := sameCall && !o.repeated || !sameCall && sameAttempt && o.repeated
		if !allowed {
			return nil
		}
		n, ok := hasFence(b, o.answerFence)
		n.unseenEnds, n.unseenDigest = o.unseenEnds, o.unseenDigest
		return onlyIf(n, ok && o.attempt == b.attempt)
	case !m.grantable(b, o) || o.repeated || o.answerFence <= b.highestFence || o.attempt != nextAttempt(b):
		return nil
	}
	n := m.granted(b, o)
	n.fence, n.highestFence = o.answerFence, o.answerFence
	return []state{n}
}

// grantable reports whether o gets the key. An unknown outcome blocks the key, except under
// the policy Retry, and except for the call that held the claim: its node sends the command
// again only while it has no answer, so the work has not begun.
func (m model) grantable(b state, o *operation) bool {
	if b.phase == free || b.released {
		return true
	}
	return b.phase == unknown && b.matches(o) && (b.policy == history.Retry || b.holder == o.call.ID)
}

func nextAttempt(b state) int {
	if b.phase == free {
		return 1
	}
	return b.attempt + 1
}

// granted returns b after a grant whose fence no client has seen.
func (m model) granted(b state, o *operation) state {
	n := b.absent()
	n.phase, n.surface, n.fingerprint, n.attemptID, n.policy = claimed, o.surface, o.fingerprint, o.attemptID, o.policy
	n.attempt, n.lease, n.ttl = nextAttempt(b), o.lease, o.ttl
	n.holder, n.unseenEnds, n.unseenDigest = o.call.ID, o.unseenEnds, o.unseenDigest
	n.grantedAt = max(o.begin, b.expiredAt)
	n.deadline = n.grantedAt + o.lease
	if o.result == unanswered {
		n.resent = o
	}
	return n
}

func (m model) create(b state, o *operation) []state {
	switch o.result {
	case keyReused:
		return m.reused(b, o)
	case replayed:
		return m.replay(b, o)
	case created:
		createdByThisCall := b.phase == completed && b.holder == o.call.ID && b.matches(o)
		if createdByThisCall && (b.digest == "" || b.digest == o.digest) {
			b.digest = o.digest
			return []state{b}
		}
		n := m.created(b, o)
		n.digest = o.digest
		return onlyIf(n, b.phase == free)
	}
	return nil
}

func (m model) created(b state, o *operation) state {
	n := m.granted(b, o).completedWith("", o.begin)
	n.holder = o.call.ID
	return n
}

func (m model) get(b state, o *operation) []state {
	if o.result == absent {
		return onlyIf(b, b.phase == free)
	}
	n, ok := hasFence(b, o.answerFence)
	if o.result != found || !ok || b.phase == free || b.phase != phaseNames[o.state] || b.attempt != o.attempt {
		return nil
	}
	if n.phase == completed {
		n.digest = cmp.Or(n.digest, o.digest)
		return onlyIf(n, n.digest == o.digest)
	}
	return []state{n}
}

// writes returns the states that a write (any call but a claim, create or read) may lead to, and the
// result that it must have.
func (m model) writes(b state, o *operation) ([]state, result) {
	n, current := hasFence(b, o.fence)
	byOperator := o.kind == history.Resolve || o.kind == history.Forget
	current = current && b.phase != free && (byOperator || !b.released)
	switch {
	case o.kind != history.Release:
		n, r := m.write(b, n, current, o)
		return []state{n}, r
	case !current:
		return []state{b}, done
	case b.phase == completed:
		return []state{b}, stale
	}
	return n.afterRelease(b.attempt > 1 || b.phase == unknown, o.begin), done
}

// write handles every write but a release, and so has one next state. n is b with o's fence, and
// current says whether that is the fence of the record.
func (m model) write(b, n state, current bool, o *operation) (state, result) {
	now := max(o.begin, b.expiredAt)
	switch o.kind {
	case history.Renew:
		if !current || b.phase != claimed {
			return b, stale
		}
		n.deadline = max(n.deadline, now+o.lease)
		n.unseenEnds &^= mayRelease // its client has the grant, so the node does not release it
		return n, done
	case history.Complete:
		return m.complete(b, n, current, o)
	case history.Note:
		if !current || b.phase == completed {
			return b, stale
		}
		return n, done
	case history.Fail:
		if !current || b.phase == completed {
			return b, stale
		}
		if b.phase == claimed {
			n.phase, n.deadline = unknown, now+b.ttl
		}
		n.holder, n.unseenEnds, n.unseenDigest = 0, 0, ""
		return n, done
	case history.Resolve:
		return m.resolve(b, n, current, o)
	case history.Forget:
		switch {
		case b.phase == free:
			return b, absent
		case !current:
			return b, stale
		case b.phase == claimed && !o.force:
			return n, inProgress
		}
		return n.forgotten(), done
	}
	panic(fmt.Sprintf("the model knows no %s", o.kind))
}

// complete is accepted as long as the fence is current, even after the lease has expired.
func (m model) complete(b, n state, current bool, o *operation) (state, result) {
	switch {
	case !current, o.result == done && o.digest != o.sent:
		return b, stale
	case b.phase != completed:
		return n.completedWith(o.sent, o.begin), done
	case b.digest == "" || b.digest == o.sent:
		n.digest = o.sent
		return n, done
	}
	return b, stale
}

func (m model) resolve(b, n state, current bool, o *operation) (state, result) {
	switch {
	case b.phase == free:
		return b, absent
	case !current:
		return b, stale
	case b.phase == claimed:
		return n, inProgress
	case !o.retry:
		return m.complete(b, n, current, o)
	case b.phase == completed:
		return b, stale
	}
	return n.absent(), done
}

// ifTookEffect returns the states that an unanswered operation may have led to from b, apart
// from b itself.
func (m model) ifTookEffect(b state, o *operation) []state {
	switch o.kind {
	case history.Claim:
		if m.grantable(b, o) {
			return []state{m.granted(b, o)}
		}
		return nil
	case history.Create:
		if b.phase == free {
			return []state{m.created(b, o)}
		}
		return nil
	}
	definite := *o
	definite.result, definite.digest = done, o.sent
	if all, r := m.writes(b, &definite); r == done {
		return slices.DeleteFunc(all, func(n state) bool { return n == b })
	}
	return nil
}
