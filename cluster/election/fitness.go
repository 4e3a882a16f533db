package election

import "time"

// Fitness says how well a node could lead, from best to worst. Nodes send it to each other, so
// the numbers must stay.
type Fitness int

const (
	// Fit can serve at once.
	Fit Fitness = iota
	// Reluctant can lead, but has much to apply first, or is stopping. It lets the others go first.
	Reluctant
	// CannotApply is loading its keys, its store is damaged, or the disk of its state hangs. It votes and
	// stores entries. It leads only to send entries that no other node has (see Election.MayStand).
	CannotApply
	// CannotWrite has a log disk that hangs. It never stands for election.
	CannotWrite
)

// CanLead reports whether the node can serve as the leader. A leader that cannot falls silent, so
// that the others elect a new one.
func (f Fitness) CanLead() bool { return f <= Reluctant }

const (
	// MaxWrite is how long a write of the log or of a vote may take before the disk may count as hung.
	MaxWrite = 500 * time.Millisecond
	// maxApply is how long a node may take to apply a batch, which may read much from the disk.
	maxApply = 3 * time.Second
	// maxUnapplied is how many entries a node may still have to apply to serve at once. After
	// kill -9 there can be many thousands.
	maxUnapplied = 100
	// fasterBy is how many times faster a quorum must sync for a slow leader to step aside.
	fasterBy = 3
	// maxReportAge is how long a peer's report counts.
	maxReportAge = time.Second
)

// Health is what a node knows of its own condition.
type Health struct {
	Loading   bool          // it is loading its keys
	Damaged   bool          // its store is marked as damaged
	Draining  bool          // it is stopping
	Unapplied uint64        // entries in its log that it has yet to apply
	Applying  time.Duration // how long the current batch has taken, or 0
	Writing   time.Duration // how long the current write has taken, or 0
	Leads     bool
	// Peers are needed only from a leader whose write has taken longer than MaxWrite.
	Peers []Report
}

// Report is what another voter said when it last responded to a ping.
type Report struct {
	Age     time.Duration // of the response
	Fitness Fitness
	Sync    time.Duration // how long a sync of its disk has taken recently
	CutOff  bool          // its commands do not get through to this node
}

// Fitness judges h.
//
// A leader cannot tell a disk that hangs from a slow one. So it gives up the lead only if the others
// would do better without it. Otherwise an election would only add to the delay. For example, the
// leader of three nodes has been writing for 600 ms:
//
//	the others sync in 2 ms and 3 ms      CannotWrite: they are a faster quorum
//	in 2 ms and 400 ms                    it stays, until its write has taken 1.2 s
//	in 2 ms, and the third node is down   it stays: nobody could be elected without it
//
// A follower is CannotWrite whenever a write exceeds MaxWrite, as that causes no election.
func (h Health) Fitness() Fitness {
	switch {
	case h.Writing > MaxWrite && (!h.Leads || h.hasFasterQuorum()):
		return CannotWrite
	case h.Loading, h.Damaged, h.Applying > maxApply:
		return CannotApply
	case h.Draining, h.Unapplied > maxUnapplied:
		return Reluctant
	}
	return Fit
}

// hasFasterQuorum reports whether a quorum of the voters has much faster disks, and one of them can lead.
// All disks may have become slow since a peer reported. So only the time before its report counts: with
// a write of 600 ms and a report that is 450 ms old, the peer must sync in less than 150 ms / fasterBy.
func (h Health) hasFasterQuorum() bool {
	faster, successor := 0, false
	for _, p := range h.Peers {
		if p.Age <= maxReportAge && fasterBy*p.Sync < h.Writing-p.Age {
			faster++
			successor = successor || p.Fitness.CanLead()
		}
	}
	return successor && isQuorum(faster, len(h.Peers)+1)
}

func isQuorum(some, voters int) bool { return 2*some > voters }
