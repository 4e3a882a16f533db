package election

import "time"

// A follower may hear a leader to which it cannot send commands: the leader dials the connections
// for heartbeats, and the follower dials the one for commands. So each follower pings the leader over
// that one (reach), and the leader gives up the lead if a quorum does not reach it (Election.lead):
//
//	  0 ms  the proxy in front of n1, the leader, begins to close all connections
//	100 ms  the pings of n2 and n3 fail from now on
//	700 ms  n2 and n3 are cut off, and say so when n1 pings them
//	850 ms  n1 transfers leadership
//
// A minority that is cut off is no reason to give up the lead. Suppose n3 is down, and n2 does not
// reach n1. Then n2 could not get the vote of n1 either.

const (
	// pingInterval is how often a follower pings the leader.
	pingInterval = 200 * time.Millisecond
	// transferPause is the time between two tries to transfer leadership.
	transferPause = time.Second
)

// reach is what a follower knows of its connection for commands.
type reach struct {
	leader string    // "" while there is none
	pingAt time.Time // when the next ping is due
	sentAt time.Time // of the ping in flight; zero if there is none

	failingSince time.Time     // when the first of the pings that have failed in a row was sent
	failingFor   time.Duration // from then until the last one failed; 0 after only one
}

// follow resets l if the leader has changed.
func (r *reach) follow(leader string) {
	if r.leader != leader {
		*r = reach{leader: leader}
	}
}

func (r *reach) ping(now time.Time) []Action {
	if !r.sentAt.IsZero() || now.Before(r.pingAt) {
		return nil
	}
	r.sentAt, r.pingAt = now, now.Add(pingInterval)
	return []Action{Ping{r.leader}}
}

// note takes the result of a ping. One failure proves nothing, however long it took: this process
// may have been paused.
func (r *reach) note(now time.Time, p Pinged) {
	if p.Leader != r.leader || r.sentAt.IsZero() {
		return
	}
	switch {
	case p.Reached:
		r.failingSince, r.failingFor = time.Time{}, 0
	case r.failingSince.IsZero():
		r.failingSince = r.sentAt
	default:
		r.failingFor = now.Sub(r.failingSince)
	}
	r.sentAt = time.Time{}
}

// CutOffFrom returns the leader that this node hears but does not reach, and for how long. It
// returns "" until that has lasted longer than a leader may be silent.
func (e *Election) CutOffFrom() (leader string, since time.Duration) {
	if e.reach.failingFor <= e.heartbeat+pingInterval/2 {
		return "", 0
	}
	return e.reach.leader, e.reach.failingFor
}

// transfer is what a leader knows of its tries to give up the lead.
type transfer struct {
	inFlight  bool
	notBefore time.Time
}

// lead gives up the lead if a quorum of the voters is cut off from this node.
func (e *Election) lead(now time.Time, v View) []Action {
	cutOff := 0
	for _, p := range v.Peers {
		if p.CutOff && p.Age <= maxReportAge {
			cutOff++
		}
	}
	if !isQuorum(cutOff, len(v.Peers)+1) || e.transfer.inFlight || now.Before(e.transfer.notBefore) {
		return nil
	}
	e.transfer.inFlight = true
	return []Action{Transfer{}}
}
