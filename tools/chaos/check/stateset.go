package check

import (
	"hash/maphash"
	"maps"
	"slices"
)

// stateSet is the states that a key may be in. It leaves out each state that another one covers.
//
// Each call without a response multiplies the states, and many of them differ only in their times.
// So they are grouped by all but their times, and a new state is compared only with its group.
// Porcupine's own NondeterministicModel keeps all states and compares every pair. For a key with 15
// calls, 6 of them without a response, that is half a billion comparisons.
type stateSet map[state][]state

func setOf(s state) stateSet {
	set := stateSet{}
	set.add(s)
	return set
}

// add adds s, unless the set has a state that covers it. It reports whether it did.
func (set stateSet) add(s state) bool {
	rest := s
	rest.expiredAt, rest.grantedAt, rest.deadline = 0, 0, 0
	group := set[rest]
	if slices.ContainsFunc(group, func(known state) bool { return known.covers(s) }) {
		return false
	}
	set[rest] = append(slices.DeleteFunc(group, s.covers), s)
	return true
}

// covers reports whether everything that can follow other, a state of the same group, can also
// follow s. All times are lower bounds, so an earlier one allows more.
func (s state) covers(other state) bool {
	return s.expiredAt <= other.expiredAt && s.grantedAt <= other.grantedAt && s.deadline <= other.deadline
}

// all yields the states, in no fixed order.
func (set stateSet) all(yield func(state) bool) {
	for _, group := range set {
		for _, s := range group {
			if !yield(s) {
				return
			}
		}
	}
}

func (set stateSet) equal(other stateSet) bool {
	return maps.EqualFunc(set, other, func(a, b []state) bool {
		return len(a) == len(b) && !slices.ContainsFunc(a, func(s state) bool { return !slices.Contains(b, s) })
	})
}

// hash is the same for equal sets.
func (set stateSet) hash(seed maphash.Seed) (sum uint64) {
	for s := range set.all {
		sum += maphash.Comparable(seed, s)
	}
	return sum
}
