package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
)

// scaleLevel is the result of onced-bench scale for one number of stored keys. The table has a
// column for each level, so a reader sees whether the cluster slows down as it fills. Figures of
// nodes are the maximum over all nodes.
type scaleLevel struct {
	Keys   uint64  `json:"keys"`
	Stored float64 `json:"stored"` // Keys, plus those that the measurements have added

	FillPerSecond float64 `json:"fill_keys_per_second"` // 0 if there was nothing to fill

	// Each kind of work is also measured on a small cluster, alternating with this one.
	New     sideBySide `json:"new"`
	Replays sideBySide `json:"replays"` // of any key
	Newest  sideBySide `json:"newest_replays"`

	ResidentMiB      float64 `json:"resident_mib"`
	AnonymousMiB     float64 `json:"resident_anonymous_mib"`
	MappedMiB        float64 `json:"resident_file_mib"`
	StateBytesPerKey float64 `json:"state_bytes_per_key"`
	DiskPerPayload   float64 `json:"state_bytes_per_payload_byte"`
	LogMiB           float64 `json:"log_mib"`

	Snapshots       float64  `json:"snapshots"` // of all nodes; the next two are means of these
	SnapshotSeconds *float64 `json:"snapshot_seconds"`
	SnapshotMiB     *float64 `json:"snapshot_mib"`

	CatchUpSeconds     float64  `json:"catch_up_seconds"`
	CatchUpMBPerSecond *float64 `json:"catch_up_mb_per_second"` // null if it caught up from the log
	RestartSeconds     float64  `json:"restart_seconds"`
	KilledSeconds      float64  `json:"restart_after_kill_seconds"`

	// What expiry costs: keys are claimed and completed at a fixed rate, such as 1,000/s. Without
	// expiry they are kept for a day. With expiry, 1,000 of them expire each second too.
	WithoutExpiry     latency `json:"without_expiry"`
	WithExpiry        latency `json:"with_expiry"`
	EndingPerSecond   float64 `json:"ending_per_second"`        // keys that expired
	SweptAfterSeconds float64 `json:"last_swept_after_seconds"` // from the last expiry to its deletion

	Failures     map[string]int64 `json:"failures"`
	FirstFailure string           `json:"first_failure,omitempty"`
}

// latency is that of claims and their completions, over all turns of one kind.
type latency struct {
	P99 float64 `json:"p99_ms"`
}

// snapshotSums are the nodes' snapshot metrics, added up.
type snapshotSums struct{ count, seconds, bytes float64 }

func (l *scaleLevel) setSnapshots(before, after snapshotSums) {
	l.Snapshots = after.count - before.count
	if l.Snapshots > 0 {
		seconds := (after.seconds - before.seconds) / l.Snapshots
		mebi := (after.bytes - before.bytes) / l.Snapshots / (1 << 20)
		l.SnapshotSeconds, l.SnapshotMiB = &seconds, &mebi
	}
}

func (l *scaleLevel) addFailures(tallies ...*tally) {
	for _, t := range tallies {
		for kind, n := range t.failures {
			l.Failures[kind] += n
		}
		if t.firstFailure != nil && l.FirstFailure == "" {
			l.FirstFailure = t.firstFailure.Error()
		}
	}
}

// scaleRow is a row of the table: one figure at all levels.
type scaleRow struct {
	name   string
	value  func(*scaleLevel) *float64 // nil if it was not measured
	digits int                        // after the decimal point
	target string                     // the project's goal for this figure; empty if there is none
	met    func(value float64) bool   // whether a value meets the target
}

// flatWithin says when a cost counts as flat: the p99 is at most 1.2 times that of a small cluster,
// and the throughput at least 1/1.2 of it.
const flatWithin = 1.2

func atMost(most float64) func(float64) bool { return func(v float64) bool { return v <= most } }

func notSlower(v float64) bool { return v >= 1/flatWithin }

// flatRows returns the rows of one kind of work whose cost should stay flat as the cluster fills.
func flatRows(work string, of func(*scaleLevel) *sideBySide) []scaleRow {
	return []scaleRow{
		{work + "/s", func(l *scaleLevel) *float64 { return &of(l).PerSecond }, 0, "", nil},
		{"  times a small cluster's", func(l *scaleLevel) *float64 { return &of(l).RateToSmall }, 2, "flat within 20 %", notSlower},
		{"  p99 ms", func(l *scaleLevel) *float64 { return &of(l).P99 }, 2, "", nil},
		{"  times a small cluster's", func(l *scaleLevel) *float64 { return &of(l).P99ToSmall }, 2, "flat within 20 %", atMost(flatWithin)},
	}
}

// scaleRows returns all rows of the table, from top to bottom. An indented name continues the row
// above it.
func scaleRows() []scaleRow {
	rows := []scaleRow{{"filling, keys/s", func(l *scaleLevel) *float64 { return &l.FillPerSecond }, 0, "", nil}}
	rows = append(rows, flatRows("new keys", func(l *scaleLevel) *sideBySide { return &l.New })...)
	rows = append(rows, flatRows("replays of any key", func(l *scaleLevel) *sideBySide { return &l.Replays })...)
	rows = append(rows, scaleRow{"  read from disk, KiB each", func(l *scaleLevel) *float64 { return l.Replays.DiskKiB }, 2, "", nil})
	rows = append(rows, flatRows("replays of the newest", func(l *scaleLevel) *sideBySide { return &l.Newest })...)
	return append(rows, []scaleRow{
		{"resident, MiB a node", func(l *scaleLevel) *float64 { return &l.ResidentMiB }, 0, "at most 1,024", atMost(1024)},
		{"  anonymous", func(l *scaleLevel) *float64 { return &l.AnonymousMiB }, 0, "", nil},
		{"  of files", func(l *scaleLevel) *float64 { return &l.MappedMiB }, 0, "", nil},
		{"state on disk, bytes/key", func(l *scaleLevel) *float64 { return &l.StateBytesPerKey }, 0, "", nil},
		{"  times key and response", func(l *scaleLevel) *float64 { return &l.DiskPerPayload }, 2, "at most 2.5", atMost(2.5)},
		{"log on disk, MiB", func(l *scaleLevel) *float64 { return &l.LogMiB }, 0, "", nil},
		{"snapshots", func(l *scaleLevel) *float64 { return &l.Snapshots }, 0, "", nil},
		{"  mean s", func(l *scaleLevel) *float64 { return l.SnapshotSeconds }, 3, "", nil},
		{"  mean MiB written", func(l *scaleLevel) *float64 { return l.SnapshotMiB }, 1, "", nil},
		{"new node caught up, s", func(l *scaleLevel) *float64 { return &l.CatchUpSeconds }, 2, "", nil},
		{"  by snapshot, MB/s", func(l *scaleLevel) *float64 { return l.CatchUpMBPerSecond }, 1, "", nil},
		{"restart to ready, s", func(l *scaleLevel) *float64 { return &l.RestartSeconds }, 2, "at most 5", atMost(5)},
		{"  after kill -9, s", func(l *scaleLevel) *float64 { return &l.KilledSeconds }, 2, "at most 5", atMost(5)},
		{"claimed and completed, p99 ms, nothing ends", func(l *scaleLevel) *float64 { return &l.WithoutExpiry.P99 }, 2, "", nil},
		{"  p99 ms, as many end as come", func(l *scaleLevel) *float64 { return &l.WithExpiry.P99 }, 2, "", nil},
		{"  times that without", expiryRatio, 2, "at most 1.2", atMost(flatWithin)},
		{"  as many a second", func(l *scaleLevel) *float64 { return &l.EndingPerSecond }, 0, "", nil},
		{"  last gone after, s", func(l *scaleLevel) *float64 { return &l.SweptAfterSeconds }, 2, "at most 2", atMost(2)},
	}...)
}

// expiryRatio is 1.1 if a claim and its completion take 10 % longer while other keys expire.
func expiryRatio(l *scaleLevel) *float64 {
	if l.WithoutExpiry.P99 == 0 || l.WithExpiry.P99 == 0 {
		return nil
	}
	return new(l.WithExpiry.P99 / l.WithoutExpiry.P99)
}

// report prints the levels, and draws the plot. With --than it prints how two builds of onced
// compare instead, and draws nothing.
func (s *scaleCommand) report(to streams, levels []scaleLevel) error {
	write := writeScaleTable
	switch {
	case s.JSON:
		write = writeScaleJSON
	case s.Than != "":
		write = writeBuildComparison
	}
	if err := write(to.out, levels); err != nil {
		return fmt.Errorf("print result: %w", err)
	}
	if s.Plot == "" || s.Than != "" {
		return nil
	}
	return writeFile(s.Plot, func(w io.Writer) error { return plotScale(w, levels) })
}

// writeScaleJSON writes a line for each level.
func writeScaleJSON(w io.Writer, levels []scaleLevel) error {
	for _, l := range levels {
		if err := json.NewEncoder(w).Encode(l); err != nil {
			return err
		}
	}
	return nil
}

// writeScaleTable writes a row for each figure and a column for each level.
func writeScaleTable(w io.Writer, levels []scaleLevel) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprint(t, "keys")
	for _, l := range levels {
		fmt.Fprintf(t, "\t%s", withCommas(float64(l.Keys)))
	}
	fmt.Fprintln(t, "\ttarget")
	for _, row := range scaleRows() {
		fmt.Fprint(t, row.name)
		for i := range levels {
			fmt.Fprintf(t, "\t%s", optional("%."+strconv.Itoa(row.digits)+"f", row.value(&levels[i])))
		}
		fmt.Fprintf(t, "\t%s\n", row.verdict(levels))
	}
	fmt.Fprint(t, "failures")
	for _, l := range levels {
		fmt.Fprintf(t, "\t%s", formatFailures(l.Failures))
	}
	fmt.Fprintln(t)
	return t.Flush()
}

// writeBuildComparison writes a comparison with another build, with a row for each level and kind of
// work.
func writeBuildComparison(w io.Writer, levels []scaleLevel) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "keys\twork\tops/s\ttimes the other's\tp99 ms\ttimes the other's")
	for _, l := range levels {
		for _, kind := range []struct {
			name string
			sideBySide
		}{{"new keys", l.New}, {"replays of the newest", l.Newest}, {"replays of any key", l.Replays}} {
			fmt.Fprintf(t, "%s\t%s\t%.0f\t%.2f\t%.2f\t%.2f\n", withCommas(float64(l.Keys)), kind.name, kind.PerSecond, kind.RateToSmall, kind.P99, kind.P99ToSmall)
		}
	}
	return t.Flush()
}

// verdict returns the target, and the levels that missed it.
func (r scaleRow) verdict(levels []scaleLevel) string {
	if r.target == "" {
		return ""
	}
	var missed []string
	for i := range levels {
		v := r.value(&levels[i])
		if v == nil {
			return r.target + ": not measured"
		}
		if !r.met(*v) {
			missed = append(missed, withCommas(float64(levels[i].Keys)))
		}
	}
	if len(missed) == 0 {
		return r.target + ": met"
	}
	return r.target + ": not met at " + strings.Join(missed, " and ")
}

// withCommas formats a whole number with commas.
func withCommas(v float64) string {
	s := strconv.FormatInt(int64(v), 10)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// writeFile creates a file and calls write with it.
func writeFile(path string, write func(io.Writer) error) error {
	f, err := os.Create(path)
	if err != nil {
		return fmt.Errorf("create plot: %w", err)
	}
	err = write(f)
	if e := f.Close(); err == nil && e != nil {
		err = fmt.Errorf("write plot: %w", e)
	}
	return err
}
