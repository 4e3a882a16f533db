//go:build linux

package measure

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
)

// Recovery is how long a cluster takes to come back after all its nodes were killed.
type Recovery struct {
	Sizes []Size `json:"sizes"`
}

// Size is the result for one number of keys.
type Size struct {
	Keys int `json:"keys"`
	// FirstAnswer is the time from the start of the processes until the first new key is
	// answered. AllReady is the time until every node is ready.
	FirstAnswer Figure `json:"until_first_answer"`
	AllReady    Figure `json:"until_all_ready"`
}

const (
	fillClients = 64                   // how many clients create the keys, for each node
	probeEvery  = 5 * time.Millisecond // how often a failed call is repeated
)

// RecoveryOf fills an empty cluster with keys. Then it kills and restarts all nodes, as often as
// tries says.
func RecoveryOf(ctx context.Context, c *fault.Cluster, keys, tries int, progress io.Writer) (Size, error) {
	if err := fill(ctx, c, keys, progress); err != nil {
		return Size{}, fmt.Errorf("fill in %d keys: %w", keys, err)
	}
	var first, ready []time.Duration
	for try := range tries {
		if err := c.AwaitCalm(ctx); err != nil {
			return Size{}, err
		}
		if err := c.KillAll(ctx); err != nil {
			return Size{}, err
		}
		untilAnswer, untilReady, err := timeRestart(ctx, c, fmt.Sprintf("back-%d", try))
		if err != nil {
			return Size{}, fmt.Errorf("come back with %d keys: %w", keys, err)
		}
		fmt.Fprintf(progress, "%d keys, %d of %d: first answer after %v, all ready after %v\n", keys, try+1, tries, Span(untilAnswer), Span(untilReady))
		first, ready = append(first, untilAnswer), append(ready, untilReady)
	}
	return Size{keys, Summarize(first), Summarize(ready)}, nil
}

// fill creates keys through all nodes. It repeats calls that fail.
func fill(ctx context.Context, c *fault.Cluster, keys int, progress io.Writer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var next, made atomic.Int64
	var filling sync.WaitGroup
	for worker := range fillClients * len(c.Nodes) {
		n := c.Nodes[worker%len(c.Nodes)]
		filling.Go(func() {
			for ctx.Err() == nil {
				serial := next.Add(1)
				if serial > int64(keys) {
					return
				}
				if err := createUntilDone(ctx, n, fmt.Sprintf("fill-%d", serial)); err != nil {
					cancel(err)
					return
				}
				if done := made.Add(1); done%100_000 == 0 {
					fmt.Fprintf(progress, "%d of %d keys are in\n", done, keys)
				}
			}
		})
	}
	filling.Wait()
	return context.Cause(ctx)
}

// createUntilDone creates a key. It repeats the call until it succeeds, for up to a minute.
func createUntilDone(ctx context.Context, n *fault.Node, key string) error {
	ctx, cancel := context.WithTimeout(ctx, calmWithin)
	defer cancel()
	tick := time.NewTicker(probeEvery)
	defer tick.Stop()
	for {
		err := create(ctx, n, key)
		if err == nil {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return errors.Join(err, ctx.Err())
		}
	}
}

// timeRestart starts all nodes (Cluster.Heal), while a client of each asks for a new key. It returns
// the time until the first client has an answer, and the time until all nodes are ready.
func timeRestart(ctx context.Context, c *fault.Cluster, key string) (first, ready time.Duration, err error) {
	asking, stopAsking := context.WithCancel(ctx)
	defer stopAsking()
	began := time.Now()
	answers := make(chan time.Duration, len(c.Nodes)) // when each client had its answer
	var clients sync.WaitGroup
	for i, n := range c.Nodes {
		clients.Go(func() {
			if createUntilDone(asking, n, fmt.Sprintf("%s-%d", key, i)) == nil {
				answers <- time.Since(began)
			}
		})
	}
	err = c.Heal(ctx)
	ready = time.Since(began)
	if err != nil {
		stopAsking()
	}
	clients.Wait()
	close(answers)
	first, found := <-answers
	for other := range answers {
		first = min(first, other)
	}
	if err == nil && !found {
		err = errors.New("no new key was answered")
	}
	return first, ready, err
}

// Print writes a table.
func (r *Recovery) Print(to io.Writer) error {
	fmt.Fprint(to, "All nodes killed at once and started again: time until the first new key is answered, and until all nodes are ready.\n\n")
	var rows [][]string
	for _, s := range r.Sizes {
		rows = append(rows, []string{fmt.Sprint(s.Keys), fmt.Sprint(s.FirstAnswer.Times),
			s.FirstAnswer.Median.String(), s.FirstAnswer.Worst.String(), s.AllReady.Median.String(), s.AllReady.Worst.String()})
	}
	return table(to, []string{"keys", "times", "answer: median", "worst", "ready: median", "worst"}, rows)
}
