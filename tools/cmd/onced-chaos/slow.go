package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// This file explains a run on a machine that is too busy for it.

// slowAfter is far more than any step takes on an idle machine.
const slowAfter = 15 * time.Second

// reportSlowSteps prints a line every slowAfter while one step lasts, such as "Still starting the nodes after 30s".
// begin ends the step before it. Nothing is printed once stop has returned.
func reportSlowSteps(w io.Writer, first string) (begin func(step string), stop func()) {
	steps, stopping := make(chan string), make(chan struct{})
	go func() {
		step, took := first, time.Duration(0)
		for {
			select {
			case step = <-steps:
				took = 0
			case <-time.After(slowAfter):
				took += slowAfter
				fmt.Fprintf(w, "Still %s after %v. Is the machine busy?\n", step, took)
			case <-stopping:
				return
			}
		}
	}()
	return func(step string) { steps <- step }, func() { stopping <- struct{}{} }
}

// explainTimeout names the likely cause in place of "context deadline exceeded". Other errors stay as they are.
func explainTimeout(err error) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	what := strings.ReplaceAll(err.Error(), context.DeadlineExceeded.Error(), "timed out")
	return fmt.Errorf("%s. The machine may be too busy for 3 nodes: stop other programs, and try again", what)
}
