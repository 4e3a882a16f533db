// Package standings summarizes the same load on several systems as a table, as CSV and as
// a plot.
package standings

import (
	"encoding/csv"
	"fmt"
	"io"
	"slices"
	"strconv"
)

// Cell is the result of one system in one round, for one kind of work at one number of
// connections.
type Cell struct {
	System               string
	Round                int
	Work                 string
	Connections          int
	PerSecond            float64
	P50, P99, P999       float64  // milliseconds
	ServerCPU, ClientCPU *float64 // seconds per 1,000 operations; nil if not measured
	Disk                 *float64 // kB written for one operation; nil if not measured
}

// Spread is the median, minimum and maximum of several rounds.
type Spread struct {
	Median, Least, Greatest float64
	Rounds                  int // number of rounds; if it is 0 the other fields mean nothing
}

// SpreadOf returns the spread of values, in any order.
func SpreadOf(values []float64) Spread {
	if len(values) == 0 {
		return Spread{}
	}
	sorted := slices.Sorted(slices.Values(values))
	n := len(sorted)
	return Spread{Median: (sorted[(n-1)/2] + sorted[n/2]) / 2, Least: sorted[0], Greatest: sorted[n-1], Rounds: n}
}

// Row summarizes the rounds of one system, for one kind of work at one number of
// connections.
type Row struct {
	System      string
	Work        string
	Connections int

	PerSecond, P50, P99, P999, ServerCPU, ClientCPU, Disk Spread
	// Ratio is the throughput in relation to that of the reference in the same round.
	Ratio Spread
}

// Summarize returns a row for each system, kind of work and number of connections. The systems
// under the same load are next to each other. reference is the system with which Ratio compares.
func Summarize(cells []Cell, reference string) []Row {
	var rows []Row
	var systems []string
	for _, c := range cells {
		if !slices.Contains(systems, c.System) {
			systems = append(systems, c.System)
		}
	}
	type load struct {
		work        string
		connections int
	}
	var loads []load
	for _, c := range cells {
		if l := (load{c.Work, c.Connections}); !slices.Contains(loads, l) {
			loads = append(loads, l)
		}
	}
	for _, l := range loads {
		for _, system := range systems {
			if r, found := rowOf(cells, reference, Row{System: system, Work: l.work, Connections: l.connections}); found {
				rows = append(rows, r)
			}
		}
	}
	return rows
}

// rowOf summarizes the cells that have the system, work and connections of r, and returns r with
// the figures. It returns false if there are no such cells.
func rowOf(cells []Cell, reference string, r Row) (Row, bool) {
	var own []Cell
	var ratios []float64
	referenceRate := make(map[int]float64) // by round
	for _, c := range cells {
		if c.Work != r.Work || c.Connections != r.Connections {
			continue
		}
		if c.System == reference {
			referenceRate[c.Round] = c.PerSecond
		}
		if c.System == r.System {
			own = append(own, c)
		}
	}
	for _, c := range own {
		if referenceRate[c.Round] > 0 {
			ratios = append(ratios, c.PerSecond/referenceRate[c.Round])
		}
	}
	spread := func(value func(Cell) *float64) Spread {
		var values []float64
		for _, c := range own {
			if v := value(c); v != nil {
				values = append(values, *v)
			}
		}
		return SpreadOf(values)
	}
	r.PerSecond = spread(func(c Cell) *float64 { return &c.PerSecond })
	r.P50 = spread(func(c Cell) *float64 { return &c.P50 })
	r.P99 = spread(func(c Cell) *float64 { return &c.P99 })
	r.P999 = spread(func(c Cell) *float64 { return &c.P999 })
	r.ServerCPU = spread(func(c Cell) *float64 { return c.ServerCPU })
	r.ClientCPU = spread(func(c Cell) *float64 { return c.ClientCPU })
	r.Disk = spread(func(c Cell) *float64 { return c.Disk })
	r.Ratio = SpreadOf(ratios)
	return r, len(own) > 0
}

// WriteTable writes a line for each row, with the median, minimum and maximum of the
// rounds.
func WriteTable(w io.Writer, rows []Row) error {
	const format = "%-7s %11s  %-10s %22s %18s %20s %20s %22s %22s %18s %17s\n"
	if _, err := fmt.Fprintf(w, format, "work", "connections", "system", "ops/s", "p50 ms", "p99 ms", "p99.9 ms",
		"server CPU", "client CPU", "disk kB", "to onced"); err != nil {
		return err
	}
	for _, r := range rows {
		if _, err := fmt.Fprintf(w, format, r.Work, strconv.Itoa(r.Connections), r.System, formatSpread(r.PerSecond, 0), formatSpread(r.P50, 2),
			formatSpread(r.P99, 2), formatSpread(r.P999, 2), formatSpread(r.ServerCPU, 3), formatSpread(r.ClientCPU, 3), formatSpread(r.Disk, 1), formatSpread(r.Ratio, 2)); err != nil {
			return err
		}
	}
	return nil
}

// formatSpread formats a spread as "12 (10–15)".
func formatSpread(s Spread, decimals int) string {
	number := func(v float64) string { return strconv.FormatFloat(v, 'f', decimals, 64) }
	switch s.Rounds {
	case 0:
		return "-"
	case 1:
		return number(s.Median)
	}
	return fmt.Sprintf("%s (%s–%s)", number(s.Median), number(s.Least), number(s.Greatest))
}

// WriteCSV writes a line for each cell.
func WriteCSV(w io.Writer, cells []Cell) error {
	out := csv.NewWriter(w)
	lines := [][]string{{"system", "round", "work", "connections", "operations_per_second", "p50_ms", "p99_ms", "p999_ms",
		"server_cpu_seconds_per_1000", "client_cpu_seconds_per_1000", "disk_kb_per_operation"}}
	number := func(v *float64) string {
		if v == nil {
			return ""
		}
		return strconv.FormatFloat(*v, 'f', -1, 64)
	}
	for _, c := range cells {
		lines = append(lines, []string{c.System, strconv.Itoa(c.Round), c.Work, strconv.Itoa(c.Connections), number(&c.PerSecond),
			number(&c.P50), number(&c.P99), number(&c.P999), number(c.ServerCPU), number(c.ClientCPU), number(c.Disk)})
	}
	if err := out.WriteAll(lines); err != nil {
		return fmt.Errorf("write cells: %w", err)
	}
	return nil
}
