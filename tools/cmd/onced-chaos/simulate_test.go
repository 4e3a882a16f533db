package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
)

// simulateSeeds runs c with a stand-in for the simulation, in which the seeds failing have a violation.
func simulateSeeds(t *testing.T, c simulateCommand, failing ...uint64) (ran []uint64, printed string, err error) {
	var out strings.Builder
	c.Seed, c.Jobs = 5, 1
	s := &simulations{simulateCommand: &c, out: &out, counts: map[string]int{}}
	s.runProgram = func(_ context.Context, seed uint64, _ []string, out io.Writer) error {
		ran = append(ran, seed)
		fmt.Fprintf(out, "seed %d: 10 of 12 faults had an effect, 0 of 7 keys given up on, add=2\n", seed)
		if slices.Contains(failing, seed) {
			fmt.Fprintf(out, "--- FAIL\n    seed %d:\n", seed)
			return errors.New("exit status 1")
		}
		return nil
	}
	err = s.run(t.Context())
	return ran, out.String(), err
}

func TestSimulateRunsEnoughSeeds(t *testing.T) {
	for _, c := range []struct{ runs, faults, want int }{{0, 0, 1}, {3, 0, 3}, {0, 35, 4}, {2, 35, 4}, {5, 35, 5}} {
		if ran, _, err := simulateSeeds(t, simulateCommand{Runs: c.runs, Faults: c.faults}); err != nil || len(ran) != c.want {
			t.Errorf("--runs %d --faults %d ran %v, want %d seeds: %v", c.runs, c.faults, ran, c.want, err)
		}
	}
}

func TestSimulateGoesOnAfterAViolationOnlyIfAsked(t *testing.T) {
	c := simulateCommand{Runs: 4, RunFaults: 12, Shapes: true}
	ran, _, err := simulateSeeds(t, c, 6, 8)
	if len(ran) != 2 || !errors.Is(err, errInvalid) || !strings.Contains(err.Error(), "--seed 6 --run-faults 12 --shapes --trace") {
		t.Errorf("ran %v: %v", ran, err)
	}
	c.KeepGoing = true
	_, printed, err := simulateSeeds(t, c, 6, 8)
	if !errors.Is(err, errInvalid) || !strings.HasSuffix(printed, "all runs: add=8\n4 runs, of which 2 failed: seeds [6 8]\n") {
		t.Errorf("%v:\n%s", err, printed)
	}
}
