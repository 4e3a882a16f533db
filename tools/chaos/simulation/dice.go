package simulation

import (
	"math/rand/v2"
	"sync"
	"time"
)

// dice is the source of all random numbers, seeded. Goroutines may share it: under
// WebAssembly they draw in the same order in every run.
type dice struct {
	mu sync.Mutex
	r  *rand.Rand
}

// newDice returns one of the independent streams of numbers that a seed gives.
func newDice(seed, stream uint64) *dice { return &dice{r: rand.New(rand.NewPCG(seed, stream))} }

func (d *dice) float() float64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.r.Float64()
}

// happens returns true with the probability p.
func (d *dice) happens(p float64) bool { return p > 0 && d.float() < p }

func (d *dice) below(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.r.IntN(n)
}

// between returns a random duration in [low, high).
func (d *dice) between(low, high time.Duration) time.Duration {
	return low + time.Duration(d.float()*float64(high-low))
}

// shuffled puts all into a random order, and returns it.
func shuffled[T any](d *dice, all []T) []T {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}
