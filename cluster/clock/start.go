package clock

import (
	"slices"
	"time"
)

// startWait delays the first stamp after a start, while the clocks disagree and a voter is silent, or there are
// only two.
//
// Until a node has heard cluster time, a silent voter counts as the time of the last log entry. That may
// be days old, and so sides with a slow clock. Suppose the power failed on Friday, and n2 boots on Monday
// with the time at which it stopped:
//
//	n1 Monday 09:00   n2 Friday 17:00   n3 silent, last entry Friday 17:00   stamp Friday 17:00
//
// A key with that stamp would expire as soon as n3 says that it is Monday. The leader cannot tell whether n1
// is fast or n2 is slow, so it waits for n3. After MaxStartWait it stamps all the same, because two nodes
// must be able to serve without the third. Then the slow clock can make keys expire early.
//
// Only time as the leader counts. A node that has waited 10 s in one term has 20 s left in its next, even
// an hour later. So an outage does not use up the wait, and repeated elections cannot make it endless.
type startWait struct {
	waited    time.Duration
	checkedAt time.Time     // when waited last grew; zero if the leader does not wait in this term
	news      *Disagreement // for TakeDisagreement
}

const (
	// MaxStartWait is how long a leader waits for a silent voter's clock.
	MaxStartWait = 30 * time.Second
	// startTolerance is how far, in ms, the clocks may differ without a wait. Keys can expire early by that much.
	startTolerance = 10_000
)

// Disagreement says why the leader has begun to wait for a clock, or what it knew when it gave up.
type Disagreement struct {
	Clocks map[string]time.Time // of the voters that have responded in this term
	Silent []string
	GaveUp bool
}

// waitsAtStartLocked reports whether the leader, whose clock shows own, must still wait.
func (c *Clock) waitsAtStartLocked(own int64) bool {
	w := &c.start
	if !c.announced.at.IsZero() || w.waited >= MaxStartWait {
		return false
	}
	d := c.disagreementLocked(own)
	if d == nil {
		w.checkedAt = time.Time{}
		return false
	}
	now := time.Now()
	if w.checkedAt.IsZero() {
		w.checkedAt, w.news = now, d
	}
	w.waited += now.Sub(w.checkedAt)
	w.checkedAt = now
	if d.GaveUp = w.waited >= MaxStartWait; d.GaveUp {
		w.news = d
	}
	return !d.GaveUp
}

// disagreementLocked returns nil if the clocks agree, or if no voter is silent. Two voters always lack a third
// (seatsLocked). A clock still disagrees after its node has fallen silent: otherwise a stall of 3 s would end
// the wait.
func (c *Clock) disagreementLocked(own int64) *Disagreement {
	d := &Disagreement{Clocks: map[string]time.Time{}}
	var times, current []int64 // of all that have responded, and of those that are not silent
	for _, id := range c.voters {
		r, responded := c.peers[id]
		if id == c.self {
			r, responded = reading{own, time.Now()}, true
		}
		if responded {
			times = append(times, r.now())
			d.Clocks[id] = time.UnixMilli(r.now())
		}
		if !responded || time.Since(r.at) > readingTimeout {
			d.Silent = append(d.Silent, id)
		} else {
			current = append(current, r.now())
		}
	}
	if len(current) == c.seatsLocked() || agree(times, len(times)) || agree(current, len(c.voters)/2+1) {
		return nil
	}
	return d
}

// agree reports whether n of the times are within startTolerance of each other. If three clocks of five agree,
// the stamp lies between them, whatever the other two show.
func agree(times []int64, n int) bool {
	slices.Sort(times)
	for i := 0; i+n <= len(times); i++ {
		if times[i+n-1]-times[i] <= startTolerance {
			return true
		}
	}
	return false
}

// IsWaiting reports whether Stamp waits because the clocks disagree (startWait).
func (c *Clock) IsWaiting() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.announced.at.IsZero() && !c.start.checkedAt.IsZero() && c.start.waited < MaxStartWait
}

// TakeDisagreement returns a Disagreement once when Stamp has begun to wait, and once when it has given up.
// Otherwise it returns nil.
func (c *Clock) TakeDisagreement() *Disagreement {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.start.news
	c.start.news = nil
	return d
}
