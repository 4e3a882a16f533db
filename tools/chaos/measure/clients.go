//go:build linux

package measure

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
)

// Clients is the result of a measurement that compares ways to use onced (User): how long each
// waits for an answer during a fault.
type Clients struct {
	Fault   string   `json:"fault"`
	Tries   int      `json:"tries"`
	Clients []Waited `json:"clients"`
}

// Waited is what one client saw.
type Waited struct {
	Client   string   `json:"client"`
	Usual    Span     `json:"usual_wait"`   // median of all calls
	Longest  Figure   `json:"longest_wait"` // the longest wait of each try, summarized
	Calls    int      `json:"calls"`        // from each fault until the cluster is healthy again
	Failures Failures `json:"failures"`     // among those calls
}

// ClientsOf measures Clients. It injects one kind of fault, tries times. Meanwhile each user keeps
// starting calls, and every is the time between two of them.
func ClientsOf(ctx context.Context, c *fault.Cluster, kind string, tries int, every time.Duration, users []User, progress io.Writer) (*Clients, error) {
	target := TargetOf(c, kind)
	target.Every = every
	result := &Clients{Fault: kind, Tries: tries}
	for _, u := range users {
		target.Clients = append(target.Clients, u.Call)
		result.Clients = append(result.Clients, Waited{Client: u.Name, Failures: Failures{}})
	}
	// For each user: the longest wait of each try, and the waits of all calls so far.
	longestWaits, allWaits := make([][]time.Duration, len(users)), make([][]time.Duration, len(users))
	err := target.runTrials(ctx, "clients", tries, func(recorded *stream, try trial) {
		for i := range result.Clients {
			user, calls := &result.Clients[i], recorded.callsOf(i) // the user's calls since the first try
			wait := Summarize(waits(calls, try.outage)).Worst
			made, failures := countCalls(calls, try.untilHealthy)
			longestWaits[i] = append(longestWaits[i], time.Duration(wait))
			allWaits[i] = waits(calls, window{0, try.untilHealthy.end})
			user.Calls += made
			user.Failures.add(failures)
			fmt.Fprintf(progress, "%s %d of %d: %s waited %v, failures: %v\n", kind, len(longestWaits[i]), tries, user.Client, wait, failures)
		}
	})
	for i := range result.Clients {
		result.Clients[i].Usual, result.Clients[i].Longest = Summarize(allWaits[i]).Median, Summarize(longestWaits[i])
	}
	return result, err
}

// Print writes a table.
func (c *Clients) Print(to io.Writer) error {
	fmt.Fprintf(to, "The longest wait for an answer in each of %d tries of %s.\n\n", c.Tries, c.Fault)
	var rows [][]string
	for _, w := range c.Clients {
		rows = append(rows, []string{w.Client, w.Usual.String(), w.Longest.Median.String(), w.Longest.P90.String(), w.Longest.Worst.String(), fmt.Sprint(w.Calls), w.Failures.String()})
	}
	return table(to, []string{"client", "usual", "median", "p90", "worst", "calls", "failures"}, rows)
}
