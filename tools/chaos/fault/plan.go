package fault

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Step is one fault to inject, or two at once.
type Step struct {
	Kinds []string
	Seed  uint64        // chooses the nodes and the parameters
	Hold  time.Duration // about how long the fault lasts
	Pause time.Duration // before the fault
}

// String names the faults.
func (s Step) String() string { return strings.Join(s.Kinds, "+") }

// Limits of Hold and Pause. The longest holds outlast an election, and the leases of the keys that
// the load claims (up to 3 s).
const (
	minHold, maxHold   = 700 * time.Millisecond, 5 * time.Second
	minPause, maxPause = 300 * time.Millisecond, 2 * time.Second
	// mixedShare is the probability that a step has a second fault, if one is allowed.
	mixedShare = 0.25
)

// Planner deals faults like cards: in each round every kind comes once, in random order.
// The same seed and kinds give the same steps.
type Planner struct {
	chance *rand.Rand
	kinds  []string
	round  []string // kinds that are still to come in this round
}

// NewPlanner returns a planner for these kinds, which must be among Kinds.
func NewPlanner(seed uint64, kinds []string) (*Planner, error) {
	if len(kinds) == 0 {
		return nil, fmt.Errorf("plan: no faults are given")
	}
	for _, k := range kinds {
		if _, known := catalogue[k]; !known {
			return nil, fmt.Errorf("plan: there is no fault %q", k)
		}
	}
	sorted := slices.Sorted(slices.Values(kinds))
	return &Planner{chance: rand.New(rand.NewPCG(seed, 0)), kinds: slices.Compact(sorted)}, nil
}

// Next returns the next step.
func (p *Planner) Next() Step {
	step := Step{Kinds: []string{p.deal()}}
	if companions := p.companions(step.Kinds[0]); len(companions) > 0 && p.chance.Float64() < mixedShare {
		step.Kinds = append(step.Kinds, companions[p.chance.IntN(len(companions))])
	}
	step.Seed = p.chance.Uint64()
	step.Hold = minHold + time.Duration(p.chance.Int64N(int64(maxHold-minHold)))
	step.Pause = minPause + time.Duration(p.chance.Int64N(int64(maxPause-minPause)))
	return step
}

func (p *Planner) deal() string {
	if len(p.round) == 0 {
		p.round = slices.Clone(p.kinds)
		p.chance.Shuffle(len(p.round), func(i, j int) { p.round[i], p.round[j] = p.round[j], p.round[i] })
	}
	k := p.round[0]
	p.round = p.round[1:]
	return k
}

// companions returns the kinds that may run at the same time as first. Only a minority fault has
// any: one that breaks less than a majority of the nodes. Its companions are the ambient faults,
// which slow or mislead nodes, as delayed packets do, but stop none. Two disk faults never run
// together.
func (p *Planner) companions(first string) (all []string) {
	if !catalogue[first].minority {
		return nil
	}
	for _, name := range p.kinds {
		bothNeedDisks := catalogue[first].disks && catalogue[name].disks
		if catalogue[name].ambient && !bothNeedDisks {
			all = append(all, name)
		}
	}
	return all
}

// Plan returns steps whose pauses and holds fill duration. The time that healing takes is
// not included.
func Plan(seed uint64, kinds []string, duration time.Duration) (steps []Step, err error) {
	p, err := NewPlanner(seed, kinds)
	if err != nil {
		return nil, err
	}
	for filled := time.Duration(0); filled < duration; {
		s := p.Next()
		filled += s.Hold + s.Pause
		steps = append(steps, s)
	}
	return steps, nil
}
