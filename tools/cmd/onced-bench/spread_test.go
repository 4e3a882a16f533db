package main

import "testing"

func TestSpreadIsMedianLeastAndGreatest(t *testing.T) {
	for name, tc := range map[string]struct {
		values []float64
		want   spread
	}{
		"one":     {[]float64{3}, spread{3, 3, 3}},
		"odd":     {[]float64{9, 1, 4}, spread{4, 1, 9}},
		"even":    {[]float64{9, 1, 4, 5}, spread{4.5, 1, 9}},
		"below 0": {[]float64{-1, 1}, spread{0, -1, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := spreadOf(tc.values); got != tc.want {
				t.Errorf("%v; want %v", got, tc.want)
			}
		})
	}
}
