// This file says how slow the disks and the network of a quorum may be, and how soon it must serve then.
// docs/deploy.md promises the same limits. TestMeasureHandicaps measures on both sides of them.

package simulation

import (
	"fmt"
	"time"

	"github.com/onced/onced/cluster"
)

// maxSync is the longest sync with which a cluster must serve.
const maxSync = time.Second

// maxRoundTrip is the longest round trip with which a cluster must serve, by Raft profile.
var maxRoundTrip = map[string]time.Duration{"lan": 100 * time.Millisecond, "wan": 300 * time.Millisecond}

// handicap is what slows down the survivors of a lasting fault.
type handicap struct {
	profile   string
	sync      time.Duration // of the slow disks
	slowHosts int           // how many survivors have one
	roundTrip time.Duration
	oneIsFar  bool // only the links of one survivor have that round trip
}

func (h handicap) String() string {
	links := "all links"
	if h.oneIsFar {
		links = "one node's links"
	}
	return fmt.Sprintf("%s, syncs of %v on %d disks, a round trip of %v on %s", h.profile, h.sync, h.slowHosts, h.roundTrip, links)
}

// drawHandicap returns slow disks, a slow network, or both. A third of its times are at their limit.
func drawHandicap(d *dice, survivors int) handicap {
	upTo := func(limit time.Duration) time.Duration {
		return min(limit, d.between(limit/10, limit*29/20)).Round(time.Millisecond)
	}
	h := handicap{profile: []string{"lan", "lan", "wan"}[d.below(3)]}
	sort := d.float()
	if sort < 0.75 {
		h.sync, h.slowHosts = upTo(maxSync), 1+d.below(survivors)
	}
	if sort >= 0.5 {
		h.roundTrip, h.oneIsFar = upTo(maxRoundTrip[h.profile]), d.happens(0.5)
	}
	return h
}

// createLimit is how long a create may take while the leader stays. It waits for the commit in flight, and then for
// its own. A follower may also have to catch up first, or to trim its log.
func (h handicap) createLimit() time.Duration {
	return 6*(h.sync+h.roundTrip) + 500*time.Millisecond
}

// catchUpLimit is how long a leader may take to bring a survivor up to date that lacks mostLag entries. A message from before
// may first have to time out. Messages that double from 64 entries then take 6 syncs and round trips, and 14 more are allowed for
// a new term, a snapshot and the commit. With 64 entries in each message, it would take 63.
func (h handicap) catchUpLimit() time.Duration {
	return responseTimeout + 20*(h.sync+h.roundTrip)
}

// mostElections is how many elections a quorum gets. Each can end in a split vote, so any limit is exceeded by
// chance. About one run in 1,000 needs the time of four. If even half of all further elections failed, one run
// in four million would need more than 16.
const mostElections = 16

// resumeLimit is how long creates may fail after a node is lost or has restarted. A leader whose disk hangs may
// first stay for hangLimit. An election then lasts up to twice its timeout, which includes two votes of two syncs each.
// With lan and syncs of 500 ms, that makes 10 s + 16 × 4.8 s = 87 s.
func (h handicap) resumeLimit() time.Duration {
	election := 2 * (cluster.TimeoutsOf(h.profile).Election + 4*h.sync + h.roundTrip)
	return hangLimit + mostElections*election
}
