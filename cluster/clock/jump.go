package clock

import "time"

// jumpWatch notices when this host's wall clock jumps ahead, as it does when a laptop wakes.
//
// The leader advances its readings of the peers' clocks by its monotonic clock, which stands still while
// the host sleeps. If the peers slept too, those readings outvote the leader's own clock until the next ping:
//
//	n1 Monday 09:00   n2 Friday 17:00 (old reading)   n3 Friday 17:00 (old reading)   stamp Friday 17:00
//
// A key with that stamp would expire 0.1 s later, when the peers say that it is Monday. So after a jump the leader
// forgets its readings, and stamps nothing until a quorum has responded to a later ping. If only its own
// clock was wrong, the peers outvote it again, and writes have waited for one ping.
type jumpWatch struct {
	last   reading             // of the wall clock
	recent [maxJumps]time.Time // when the last jumps were noticed, the newest first
}

const (
	// minJump is the smallest jump that counts, in ms. A smaller one can shorten a lease by its size.
	minJump = 100
	// At most maxJumps jumps count within jumpWindow. A broken clock that jumps during every ping would
	// otherwise stop writes for good.
	maxJumps   = 4
	jumpWindow = 3 * time.Second
)

// read returns the time of the wall clock, and whether it has jumped ahead since the last call.
func (w *jumpWatch) read(wall func() time.Time) (ms int64, jumped bool) {
	at := time.Now() // before the wall clock, so that a stall between the two never looks like a jump
	ms = wall().UnixMilli()
	jumped = !w.last.at.IsZero() && ms-w.last.now() >= minJump && time.Since(w.recent[maxJumps-1]) >= jumpWindow
	w.last = reading{ms, at}
	if jumped {
		copy(w.recent[1:], w.recent[:])
		w.recent[0] = time.Now()
	}
	return ms, jumped
}

// jumpedSince reports whether read has reported a jump after t.
func (w *jumpWatch) jumpedSince(t time.Time) bool { return w.recent[0].After(t) }
