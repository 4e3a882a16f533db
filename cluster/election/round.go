package election

import (
	"slices"
	"time"
)

const (
	// askInterval is how soon a candidate asks again. A voter that refuses may find out a moment
	// later that the leader is dead.
	askInterval = 5 * time.Millisecond
	// stragglerTimeout is how long a candidate with a quorum waits for the other responses. One may
	// come from a better candidate.
	stragglerTimeout = 10 * time.Millisecond
	// standTime is how long raft may take to begin an election.
	standTime = 50 * time.Millisecond
	// For eagerTime after the loss of a leader, rounds follow each other closely. After that there are
	// longer pauses, as the other nodes seem to be lost too.
	eagerTime = time.Second
)

// round is a candidate's try to get a quorum of pre-votes. It asks every other voter, and asks again
// after a refusal. With a quorum it has raft begin an election (Stand). It gives up after a quarter
// of the heartbeat timeout, or if a voter will stand itself (Better).
type round struct {
	Candidacy
	startedAt time.Time
	quorumAt  time.Time // zero until there is a quorum
	voters    int
	missing   []voter // those that have not granted a pre-vote
}

type voter struct {
	id       string
	askAt    time.Time // it is asked again no earlier
	inFlight bool      // it was asked, and has not responded yet
}

// campaign begins, continues or ends a round, while the node has no leader.
func (e *Election) campaign(now time.Time, v View) (actions []Action) {
	outdated := e.round != nil && e.round.Term != v.Term
	if outdated || !e.MayStand(now, v) || !slices.Contains(v.Voters, e.id) {
		e.endRound(now)
		return nil
	}
	if e.round == nil {
		if now.Before(e.askAt) {
			return nil
		}
		e.beginRound(now, v)
	}
	r := e.round
	switch {
	case r.won(now, v.Leader): // v.Leader is the lost leader, if raft still remembers it
		e.round, e.askAt = nil, now.Add(standTime)
		return []Action{Stand{r.Term}}
	case now.Sub(r.startedAt) >= e.heartbeat/4:
		e.endRound(now)
		return nil
	}
	for i, other := range r.missing {
		if !other.inFlight && !now.Before(other.askAt) {
			r.missing[i].inFlight = true
			actions = append(actions, Ask{other.id, e.rounds, r.Candidacy})
		}
	}
	return actions
}

func (e *Election) beginRound(now time.Time, v View) {
	e.rounds++
	e.round = &round{Candidacy: Candidacy{v.Term, v.Log}, startedAt: now, voters: len(v.Voters)}
	for _, id := range v.Voters {
		if id != e.id {
			e.round.missing = append(e.round.missing, voter{id: id})
		}
	}
}

// endRound gives up the current round, if there is one.
func (e *Election) endRound(now time.Time) {
	if e.round == nil {
		return
	}
	e.round, e.askAt = nil, now.Add(askInterval)
	if now.Sub(e.leaderlessSince) >= eagerTime {
		e.askAt = now.Add(e.heartbeat / 2)
	}
}

// count takes a voter's response.
func (e *Election) count(now time.Time, response Responded) {
	if e.round == nil || response.Round != e.rounds {
		return
	}
	r := e.round
	at := slices.IndexFunc(r.missing, func(other voter) bool { return other.id == response.From })
	switch {
	case at < 0: // no response of this voter is missing
	case response.PreVote == Better:
		e.endRound(now)
	case response.PreVote == Granted:
		r.missing = slices.Delete(r.missing, at, at+1)
	default:
		r.missing[at] = voter{id: response.From, askAt: now.Add(askInterval)}
	}
}

// won reports whether the round has a quorum, and need not wait for other responses. It never waits
// for the lost leader, which responds only if it was started again.
func (r *round) won(now time.Time, lost string) bool {
	if !isQuorum(r.voters-len(r.missing), r.voters) {
		return false
	}
	if r.quorumAt.IsZero() {
		r.quorumAt = now
	}
	awaited := slices.ContainsFunc(r.missing, func(other voter) bool { return other.id != lost })
	return !awaited || now.Sub(r.quorumAt) >= stragglerTimeout
}
