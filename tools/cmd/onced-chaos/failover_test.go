package main

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/history"
)

// fitsWidth fails the test if a line of out is wider than the screen.
func fitsWidth(t *testing.T, out string) {
	t.Helper()
	for line := range strings.SplitSeq(out, "\n") {
		if utf8.RuneCountInString(line) > 80 {
			t.Errorf("this line has more than 80 characters: %s", line)
		}
	}
}

func TestFailoverKillsPausesAndPartitionsTheLeaderAndChecksTheHistory(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
	onced := oncedFile(t)
	t.Chdir(t.TempDir())
	t.Setenv("ONCED_TLS", "of-another-cluster.pem")
	out, status := called(t.Context(), "failover", "--onced", onced, "--flags=--max-body=2MiB")
	out, _, _ = strings.Cut(out, "Still ") // standard error, on a busy machine
	if status != exitValid || !strings.Contains(out, "\nvalid: ") || strings.Count(out, "\n") > 22 {
		t.Fatalf("its exit status is %d, and it printed:\n%s", status, out)
	}
	fitsWidth(t, out)
	if !regexp.MustCompile(`\nSaw [1-9]\d* keys expire, [1-9]\d* of them across`).MatchString(out) {
		t.Errorf("no key expired across a change of leader:\n%s", out)
	}
	if !regexp.MustCompile(`\nThe Go library made [1-9]\d* creates: \d+ failed, median [\d.]+m?s, slowest [\d.]+m?s\.\n`).MatchString(out) {
		t.Errorf("no line says what the application saw:\n%s", out)
	}
	if !regexp.MustCompile(`\nWhile partitioned, old leaders were sent [1-9]\d* new keys and acknowledged none`).MatchString(out) {
		t.Errorf("no line shows that the partitions were real:\n%s", out)
	}
	var faults, times []string
	for _, row := range regexp.MustCompile(`(?m)^ +[\d.]+s  (kill -9|pause|partition) (n\d) +(\w+) +([\d.]+m?s)$`).FindAllStringSubmatch(out, -1) {
		faults, times = append(faults, row[1]), append(times, row[4])
		if row[2] == row[3] {
			t.Errorf("the leader stayed: %s", row[0])
		}
	}
	if !slices.Equal(faults, slices.Repeat([]string{"kill -9", "pause", "partition"}, 2)) {
		t.Errorf("the table has the faults %q:\n%s", faults, out)
	}
	_, page, _ := strings.Cut(strings.TrimSpace(out), "report: ")
	if html, err := os.ReadFile(page); !strings.Contains(string(html), "Failover times: "+strings.Join(times, ", ")+".") {
		t.Errorf("the report lacks the failover times %q (%v)", times, err)
	}
	h, err := readHistory(filepath.Join(filepath.Dir(page), "history.ndjson"))
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(h.Run.Flags, []string{"--max-body=2MiB"}) {
		t.Errorf("the history names the flags %q", h.Run.Flags)
	}
	if i := slices.IndexFunc(h.Calls, func(c *history.Call) bool { return c.Kind == history.Claim || c.Kind == history.Gateway }); i >= 0 {
		t.Errorf("the load is not that of POST /create: %s", h.Calls[i].Line())
	}
}

func TestFailoverRefusesFlagsThatItMustControl(t *testing.T) {
	for _, flag := range []string{"--ttl=1m", "--ttl", "--gateway-ttl=1m", "--unique=name", "--config=onced.yaml", "--tls=onced.pem", "--data-dir=data"} {
		out, status := called(t.Context(), "failover", "--onced", os.DevNull, "--out", t.TempDir(), "--flags=--log-store=bolt", "--flags="+flag)
		if status != exitInconclusive || !strings.HasSuffix(out, "remove --flags="+flag) {
			t.Errorf("%s: its exit status is %d, and it printed:\n%s", flag, status, out)
		}
	}
}

// A node lists all its configuration errors, which shows what has reached it.
func TestFailoverGivesItsNodesTheUsersSettingsButNotTheirCluster(t *testing.T) {
	onced := oncedFile(t)
	t.Setenv("ONCED_SNAPSHOT_ENTRIES", "0")
	t.Setenv("ONCED_JOIN", "no-port")
	out, status := called(t.Context(), "failover", "--onced", onced, "--out", t.TempDir(), "--flags=--trailing-entries=0")
	if status != exitInconclusive || !strings.Contains(out, "snapshot-entries") || !strings.Contains(out, "trailing-entries") || strings.Contains(out, "join") {
		t.Errorf("its exit status is %d, and it printed:\n%s", status, out)
	}
}

func TestABadVerdictOfFailoverFitsTheScreenToo(t *testing.T) {
	long := strings.Repeat("two responses differ ", 30)
	for want, verdict := range map[int]*check.Verdict{
		exitInvalid:      {Outcome: check.Invalid, Findings: slices.Repeat([]check.Finding{{Rule: "same-bytes", What: long}}, 20)},
		exitInconclusive: {Outcome: check.Inconclusive, Reasons: []string{long, long}},
	} {
		var out strings.Builder
		printShortVerdict(&out, verdict, "dir")
		fitsWidth(t, out.String())
		if said := out.String(); strings.Count(said, "\n") > 9 || !strings.Contains(said, string(verdict.Outcome)+": ") ||
			!strings.Contains(said, "two responses differ") || !strings.HasSuffix(said, "report: dir/report.html\n") {
			t.Errorf("it printed:\n%s", said)
		}
		if got := statusOf(errorOf(verdict)); got != want {
			t.Errorf("the exit status of %s is %d, not %d", verdict.Outcome, got, want)
		}
	}
}

func TestTheHelpListsEveryFault(t *testing.T) {
	out, _ := called(t.Context(), "run", "--help")
	fitsWidth(t, out)
	anyUser, root, _ := strings.Cut(out, "Faults that need root:")
	for _, name := range fault.Kinds() {
		list := anyUser
		if fault.NeedsRoot(name) {
			list = root
		}
		if fault.Does(name) == "" || !regexp.MustCompile(`(?m)^\s+`+name+` +`+regexp.QuoteMeta(fault.Does(name))+`$`).MatchString(list) {
			t.Errorf("%s is missing, or in the wrong list", name)
		}
	}
	if t.Failed() {
		t.Log(out)
	}
}

// The run outlasts the first progress line, which is printed while a fault is in place.
func TestTheLinesOfARunAreShortAndInOrder(t *testing.T) {
	if testing.Short() || runtime.GOOS != "linux" {
		t.Skip("takes long, and needs Linux")
	}
	onced := oncedFile(t)
	t.Chdir(t.TempDir())
	out, status := called(t.Context(), "run", "--loopback", "--onced", onced, "--faults", "kill-leader", "--duration", "6s", "--seed", "1")
	if status != exitValid || !strings.Contains(out, "kill-leader on n") {
		t.Fatalf("its exit status is %d, and it printed:\n%s", status, out)
	}
	fitsWidth(t, out)
	var times []float64
	for _, line := range regexp.MustCompile(`(?m)^ +([\d.]+)s  `).FindAllStringSubmatch(out, -1) {
		at, _ := strconv.ParseFloat(line[1], 64)
		times = append(times, at)
	}
	if len(times) < 3 || !slices.IsSorted(times) {
		t.Errorf("the times are %v:\n%s", times, out)
	}
}
