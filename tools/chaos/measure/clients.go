//go:build linux

package measure

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
)

// Clients is how long each client waits for an answer during a fault.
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

// ClientsOf injects one kind of fault, tries times. Meanwhile each user starts a call at the
// interval every.
func ClientsOf(ctx context.Context, c *fault.Cluster, kind string, tries int, every time.Duration, users []User, progress io.Writer) (*Clients, error) {
	t := TargetOf(c, kind)
	t.Every = every
	result := &Clients{Fault: kind, Tries: tries}
	for _, u := range users {
		t.Clients = append(t.Clients, u.Call)
		result.Clients = append(result.Clients, Waited{Client: u.Name, Failures: Failures{}})
	}
	longest, all := make([][]time.Duration, len(users)), make([][]time.Duration, len(users))
	err := t.runTrials(ctx, "clients", tries, func(s *stream, l trial) {
		for i := range result.Clients {
			w, calls := &result.Clients[i], s.callsOf(i) // the user's calls since the first try
			wait := Summarize(waits(calls, l.outage)).Worst
			made, failures := countCalls(calls, l.untilHealthy)
			longest[i] = append(longest[i], time.Duration(wait))
			all[i] = waits(calls, window{0, l.untilHealthy.end})
			w.Calls += made
			w.Failures.add(failures)
			fmt.Fprintf(progress, "%s %d of %d: %s waited %v, failures: %v\n", kind, len(longest[i]), tries, w.Client, wait, failures)
		}
	})
	for i := range result.Clients {
		result.Clients[i].Usual, result.Clients[i].Longest = Summarize(all[i]).Median, Summarize(longest[i])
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
