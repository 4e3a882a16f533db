package main

import "slices"

// spread summarizes the values of several rounds.
type spread struct{ Median, Min, Max float64 }

// spreadOf summarizes values, of which there must be one at least.
func spreadOf(values []float64) spread {
	sorted := slices.Sorted(slices.Values(values))
	n := len(sorted)
	return spread{Median: (sorted[(n-1)/2] + sorted[n/2]) / 2, Min: sorted[0], Max: sorted[n-1]}
}
