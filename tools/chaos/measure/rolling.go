//go:build linux

package measure

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
)

// Rolling is what clients see while the nodes are restarted one after the other.
type Rolling struct {
	Rounds   int `json:"rounds"`
	Restarts int `json:"restarts"`
	// Others are the clients of the nodes that are not being restarted. Balanced are
	// clients that try the next node if a connection is refused.
	Others   Seen `json:"clients_of_other_nodes"`
	Balanced Seen `json:"balanced_clients"`
}

// Seen is what some clients saw.
type Seen struct {
	Calls    int      `json:"calls"`
	Failures Failures `json:"failures"`
	Longest  Span     `json:"longest_time_without_success"`
}

func (s *Seen) add(calls []call, w window) {
	made, failures := countCalls(calls, w)
	s.Calls += made
	if s.Failures == nil {
		s.Failures = Failures{}
	}
	s.Failures.add(failures)
	s.Longest = max(s.Longest, Span(longestGap(calls, w)))
}

// RollingOf restarts each node gracefully under load, in several rounds.
func RollingOf(ctx context.Context, c *fault.Cluster, rounds int, progress io.Writer) (*Rolling, error) {
	r := &Rolling{Rounds: rounds}
	// Client i calls node i only, and the last client is the balanced one.
	s := startStream(ctx, "rolling", defaultEvery, callWithin, append(clientsOf(c.Nodes), balanced(c.Nodes))...)
	defer s.stop()
	for round := range rounds {
		for i := range c.Nodes {
			if err := r.restart(ctx, s, c, i); err != nil {
				return nil, fmt.Errorf("round %d, restart of %s: %w", round+1, c.Nodes[i].Name(), err)
			}
			fmt.Fprintf(progress, "round %d of %d, %s: failures so far: other nodes' clients %v, balanced %v\n",
				round+1, rounds, c.Nodes[i].Name(), r.Others.Failures, r.Balanced.Failures)
		}
	}
	return r, nil
}

// stopWithin is more than a graceful stop may take.
const stopWithin = 35 * time.Second

// restart restarts node i, and counts what clients see until the cluster is healthy again.
func (r *Rolling) restart(ctx context.Context, s *stream, c *fault.Cluster, i int) error {
	if err := s.awaitCalm(ctx, c.AwaitCalm); err != nil {
		return err
	}
	n := c.Nodes[i]
	begin := s.now()
	stopping, cancel := context.WithTimeout(ctx, stopWithin)
	defer cancel()
	switch status, err := n.Terminate(stopping); {
	case err != nil:
		return err
	case status != 0:
		return fmt.Errorf("it stopped with status %d", status)
	}
	if err := n.Start(); err != nil {
		return err
	}
	if err := s.awaitCalm(ctx, c.AwaitCalm); err != nil {
		return err
	}
	during := window{begin, s.now()}
	var others []int
	for j := range c.Nodes {
		if j != i {
			others = append(others, j)
		}
	}
	r.Others.add(s.callsOf(others...), during)
	r.Balanced.add(s.callsOf(len(c.Nodes)), during)
	r.Restarts++
	return nil
}

// Print writes a table.
func (r *Rolling) Print(to io.Writer) error {
	fmt.Fprintf(to, "%d restarts of a node in %d rounds.\n\n", r.Restarts, r.Rounds)
	row := func(name string, s Seen) []string {
		return []string{name, fmt.Sprint(s.Calls), s.Failures.String(), s.Longest.String()}
	}
	return table(to, []string{"clients", "calls", "failures", "longest time without a success"},
		[][]string{row("of the other nodes", r.Others), row("of any node, the next where refused", r.Balanced)})
}
