// Package clock keeps cluster time. It has no network: package cluster gives it what the peers say.
package clock

import (
	"slices"
	"sync"
	"time"
)

// Clock keeps cluster time, by which all leases and records expire.
//
// The leader asks every voter for its wall clock ten times a second. It stamps log entries with
// the latest time that a majority of these clocks has reached. So a single wrong clock cannot
// make anything expire early, or late, except after a start with a voter missing (startWait):
//
//	n1 12:00:05   n2 12:00:04   n3 13:00:05 (an hour fast)   stamp 12:00:05
//
// A silent voter counts as if its clock showed cluster time. Otherwise one slow clock could
// hold time back while another voter is down:
//
//	n1 12:00:05   n2 11:00:05 (an hour slow)   n3 down       stamp 12:00:05
//
// Two voters count like three of which one is silent, so the stamp above also holds if there is no n3.
// Otherwise the slower clock would decide alone. In return, while their clocks differ, cluster time may run
// at the rate of the leader's.
//
// The log's time never goes back. If a majority of the clocks is set back, cluster time runs on from the
// last entry, so that leases and keys still expire. It runs 1% slow, until the clocks have caught up:
//
//	clocks 13:00:00 (all an hour fast)   stamp 13:00:00
//	clocks 12:01:40 (corrected)          stamp 13:01:39, and right again after 100 hours
//
// The other nodes compute nothing. They take the time that the leader announces ten times a
// second, and let it run on in between. So there are three ways to read the time:
//
//	Stamp    for a log entry; only the leader can
//	Now      by the last announcement, which may have been delayed
//	Latest   by the least delayed of the recent ones; for checks that something has not expired
type Clock struct {
	wall func() time.Time // this host's clock, which may be wrong, and may jump
	self string

	mu        sync.Mutex
	peers     map[string]reading // the peers' wall clocks, as reported in this term and since the last jump
	own       jumpWatch
	start     startWait
	voters    []string
	announced reading // the leader's last announcement
	lastEntry reading // the time of the last applied log entry
	runningOn reading // on the leader: where cluster time left the clocks; zero while it follows them
	ahead     int64   // how far cluster time is ahead of the majority's clocks, in ms
	// A delayed announcement shows an old time, so the most advanced one is the best. freshest[0] is
	// the best since windowStart, and freshest[1] that of the window before. Older ones are dropped, in
	// case one was too far ahead.
	freshest    [2]reading
	windowStart time.Time
}

// readingTimeout is how long a reading counts, so that a wrong clock has no effect after its
// node is lost. It is also the length of a window.
const readingTimeout = 3 * time.Second

// maxStandstill is how far, in ms, the clocks may be behind the log before cluster time runs on without
// them. Up to that it waits, as the estimates of the clocks vary a little.
const maxStandstill = 1000

// reading says that a clock showed ms, in Unix milliseconds, at the local time at.
type reading struct {
	ms int64
	at time.Time
}

// now returns what the clock shows now, if it runs as fast as ours.
func (r reading) now() int64 { return r.advanced().ms }

// advanced returns the reading that we would get now. It advances by whole milliseconds, so
// that no fraction is lost when it is stored again.
func (r reading) advanced() reading {
	if r.at.IsZero() {
		return r
	}
	passed := time.Since(r.at).Truncate(time.Millisecond)
	return reading{r.ms + passed.Milliseconds(), r.at.Add(passed)}
}

// New returns the clock of the node self, whose host has this wall clock.
func New(self string, wall func() time.Time) *Clock {
	return &Clock{wall: wall, self: self, peers: map[string]reading{}}
}

// StartTerm forgets the peers' clocks. A new leader stamps nothing until a quorum has
// responded in its own term.
func (c *Clock) StartTerm() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.start.checkedAt = time.Time{}
	c.peers, c.runningOn = map[string]reading{}, reading{}
}

// SetVoters says whose clocks count.
func (c *Clock) SetVoters(ids []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.voters = ids
}

// SetPeer takes a peer's response: its clock showed ms at some moment since asked.
//
// If the response took 400 ms, the clock now shows between ms and ms+400. As long as our estimate
// is within these bounds it stays, otherwise it moves to the nearer one. Taking ms itself would
// set time back with each slow response, and leases granted meanwhile would expire early.
func (c *Clock) SetPeer(peer string, ms int64, asked time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.own.jumpedSince(asked) { // the peer may have responded before a sleep
		return
	}
	estimate, ok := c.peers[peer]
	if !ok {
		estimate = c.leaderTimeLocked() // the first guess: the peer's clock is right
	}
	now := time.Now()
	estimate = estimate.advanced()
	latest := ms + now.Sub(asked).Milliseconds() + 1 // both are rounded down
	if estimate.ms < ms || estimate.ms > latest {
		estimate = reading{min(max(estimate.ms, ms), latest), now}
	}
	c.peers[peer] = estimate
}

// SetAnnounced takes the leader's announcement of cluster time.
func (c *Clock) SetAnnounced(ms int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ms != c.announced.now() { // an equal one would only lose a fraction of a millisecond
		c.announced = reading{ms, time.Now()}
	}
	switch {
	case time.Since(c.windowStart) > readingTimeout:
		c.freshest, c.windowStart = [2]reading{c.announced, c.freshest[0]}, time.Now()
	case ms > c.freshest[0].now():
		c.freshest[0] = c.announced
	}
}

// leaderTimeLocked returns the announcement in freshest that is furthest ahead.
func (c *Clock) leaderTimeLocked() reading {
	if c.freshest[1].now() > c.freshest[0].now() {
		return c.freshest[1]
	}
	return c.freshest[0]
}

// SetApplied takes the time of an applied log entry. Cluster time is at least that.
func (c *Clock) SetApplied(ms int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastEntry = reading{max(c.lastEntry.ms, ms), time.Now()}
}

// Stamp returns the time for a log entry. It returns false until a quorum of the voters has
// responded in this term, and again after this host's clock has jumped ahead (jumpWatch). After a start,
// it may also wait for the other voters (startWait).
func (c *Clock) Stamp() (int64, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	own, jumped := c.own.read(c.wall)
	if jumped {
		clear(c.peers)
	}
	var buffer [8]int64 // capacity for the usual number of voters, without an allocation
	times := buffer[:0]
	responded := 0 // voters, in this term
	for _, id := range c.voters {
		if id == c.self {
			times = append(times, own)
			responded++
		} else if r, ok := c.peers[id]; ok {
			if time.Since(r.at) <= readingTimeout { // otherwise it has responded, but counts as silent now
				times = append(times, r.now())
			}
			responded++
		}
	}
	quorum := len(c.voters)/2 + 1
	if responded < quorum || c.waitsAtStartLocked(own) {
		return 0, false
	}
	if ms, ok := c.lastKnownLocked(); ok {
		for len(times) < c.seatsLocked() { // the silent ones
			times = append(times, ms)
		}
	}
	if len(times) < quorum { // too many are silent, and no cluster time is known to stand in for them
		return 0, false
	}
	slices.Sort(times)
	clocks := times[len(times)-quorum]
	ms := c.runOnLocked(clocks)
	c.ahead = ms - clocks
	return ms, true
}

// seatsLocked returns how many clocks decide, including silent ones.
func (c *Clock) seatsLocked() int {
	if len(c.voters) == 2 {
		return 3
	}
	return len(c.voters)
}

// runOnLocked returns cluster time if the majority's clocks show clocks. That is the same, unless they
// were set back.
func (c *Clock) runOnLocked(clocks int64) int64 {
	ms := clocks
	if !c.runningOn.at.IsZero() {
		ms = max(ms, c.runningOn.ms+time.Since(c.runningOn.at).Milliseconds()*99/100)
	}
	switch {
	case ms < c.lastEntry.ms-maxStandstill:
		c.runningOn = c.lastEntry.advanced()
		return c.runningOn.ms
	case ms == clocks: // they have caught up
		c.runningOn = reading{}
	}
	return ms
}

// SetAhead takes the leader's announcement of how far cluster time is ahead of the majority's clocks.
func (c *Clock) SetAhead(ms int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead = ms
}

// AheadOfClocks returns how far cluster time is ahead of the majority's clocks.
func (c *Clock) AheadOfClocks() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Duration(c.ahead) * time.Millisecond
}

// lastKnownLocked returns cluster time as it was last announced, advanced to now. Until the first
// announcement after a start, it goes by the last applied log entry.
func (c *Clock) lastKnownLocked() (int64, bool) {
	if !c.announced.at.IsZero() {
		return c.leaderTimeLocked().now(), true
	}
	return c.lastEntry.now(), c.lastEntry.ms > 0
}

// Now returns cluster time by the last announcement. If that was delayed, the result is slightly
// too early.
func (c *Clock) Now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(c.lastEntry.ms, c.announced.now())
}

// Latest returns cluster time by the best announcement of the last seconds. The result is never
// earlier than that of Now, so use it to check that a record has not expired.
func (c *Clock) Latest() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(c.lastEntry.ms, c.leaderTimeLocked().now())
}

// IsAnnounced reports whether a leader has announced cluster time.
func (c *Clock) IsAnnounced() bool {
	_, _, ok := c.Announced()
	return ok
}

// Announced returns cluster time by the last announcement, and by the best of the last seconds.
func (c *Clock) Announced() (last, best int64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.announced.now(), c.leaderTimeLocked().now(), !c.announced.at.IsZero()
}
