package ctl

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
)

// clientAddr returns the address for clients. If the node listens on all addresses, the host is the
// one that its peers use.
func clientAddr(n status.Node) string {
	host, port, err := net.SplitHostPort(n.HTTPAddr)
	if err != nil {
		return "-"
	}
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host, _, _ = net.SplitHostPort(n.RaftAddr)
	}
	return net.JoinHostPort(host, port)
}

func printStatus(w io.Writer, s status.Cluster) error {
	table := console.NewTable(w, "NODE\tROLE\tTERM\tAPPLIED\tHEALTHY\tHTTP\tRELEASE\tDISK FREE\tCLOCK\tBLOCKED")
	var notes strings.Builder
	for _, n := range s.Nodes {
		role, healthy := "follower", "no"
		term, applied := strconv.FormatUint(s.Term, 10), strconv.FormatUint(n.AppliedIndex, 10)
		switch {
		case n.Unreachable():
			role, term, applied = "unreachable", "-", "-"
		case n.ID == s.Leader:
			role = "leader"
		case n.ID == s.ClaimedLeader:
			role, term = "claims-lead", "-" // s.Term is the responding node's
		case !n.Voter:
			role = "nonvoter"
		}
		if n.Healthy {
			healthy = "yes"
		}
		if n.Reason != "" {
			fmt.Fprintf(&notes, "%s is not ready: %s\n", n.ID, n.Reason)
		}
		if n.TLS == "migration" {
			fmt.Fprintf(&notes, "Warning: %s also accepts plaintext connections (--tls-migration).\n", n.ID)
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", n.ID, role, term, applied, healthy, clientAddr(n), cmp.Or(n.Version, "unknown"),
			formatKnown(n.DiskFree, "%.1fGiB", 1<<30), formatKnown(n.ClockAhead, "%+.3fs", 1000), formatKnown(n.Blocked, "%.0f", 1))
	}
	if lastBackup := s.LastBackup(); lastBackup != 0 {
		fmt.Fprintf(&notes, "The last backup was stored %s ago.\n", status.Age(s.ClusterTime.Time().Sub(lastBackup.Time())))
	}
	err := table.Flush()
	fmt.Fprint(w, settingsLine(s), storedLine(s), &notes)
	return errors.Join(err, printGateways(w, s.Gateways))
}

// settingsLine returns a line with the TTL and the unique fields, or "" if the node does not report them.
func settingsLine(s status.Cluster) string {
	if s.Settings == nil {
		return ""
	}
	title, unique := "Settings", "no unique fields"
	if len(s.NodesBySettings()) > 1 {
		title += " of " + s.Node + " (the nodes differ)"
	}
	var fields []string
	for _, name := range s.Settings.Unique {
		if fieldIn(s, name).State == "" { // during an upgrade, a node has only its flags
			fields = append(fields, strconv.Quote(name)) // a name may have any character
		}
	}
	for _, f := range s.Unique {
		fields = append(fields, fmt.Sprintf("%q (%s)", f.Field, fieldProgress(f, s)))
	}
	if len(fields) > 0 {
		unique = "unique fields " + strings.Join(fields, ", ")
	}
	withoutZeros := strings.NewReplacer("h0m0s", "h", "m0s", "m") // 24h, 1h30m or 1m30s
	return fmt.Sprintf("%s: TTL %s, %s.\n", title, withoutZeros.Replace((time.Duration(s.Settings.TTL) * time.Millisecond).String()), unique)
}

// storedLine returns a line with the counts of the responding node, or "" if that node is not ready: it may be
// empty or behind, and its counts would look like lost data.
func storedLine(s status.Cluster) string {
	if !slices.ContainsFunc(s.Nodes, func(n status.Node) bool { return n.ID == s.Node && n.Healthy }) {
		return ""
	}
	r := s.Records
	return fmt.Sprintf("Stored: %s, %s.\n", status.Counted(r.Resources, "resource"), status.Counted(r.Keys(), "key"))
}

// printGateways prints a table in which the gateways of a service stand together.
func printGateways(w io.Writer, all []status.Gateway) error {
	if len(all) == 0 {
		return nil
	}
	table := console.NewTable(w, "\nGATEWAY\tSERVICE\tRELEASE\tSETTINGS")
	for _, g := range slices.SortedStableFunc(slices.Values(all), func(a, b status.Gateway) int { return cmp.Compare(a.Service, b.Service) }) {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", console.Cell(g.Name), cmp.Or(g.Service, "-"), cmp.Or(console.Cell(g.Version), "unknown"), console.Cell(g.Settings))
	}
	return table.Flush()
}

// formatKnown formats n divided by unit, or returns "unknown" if the node has not reported n.
func formatKnown(n *int64, format string, unit float64) string {
	if n == nil {
		return "unknown"
	}
	return fmt.Sprintf(format, float64(*n)/unit)
}
