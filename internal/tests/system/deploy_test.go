package system

import (
	"bytes"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/markdown"
	"github.com/onced/onced/internal/tests/process"
)

func TestTheAlertsFireWhenTheyShould(t *testing.T) {
	promtool := installed(t, "promtool", "prometheus")
	for _, args := range [][]string{{"check", "rules", "onced.rules.yaml"}, {"test", "rules", "onced.test.yaml", "onced.slow.test.yaml", "onced.outages.test.yaml", "onced.day.test.yaml", "onced.week.test.yaml"}} {
		cmd := exec.Command(promtool, args...)
		cmd.Dir = "../../../deploy/prometheus"
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	}
}

// TestPrometheusWatchesAClusterByTheManual runs Prometheus with the settings in docs/security.md,
// and the alerts.
func TestPrometheusWatchesAClusterByTheManual(t *testing.T) {
	t.Parallel()
	program := installed(t, "prometheus", "prometheus")
	c := startTokenCluster(t, binary)
	dir, addr := t.TempDir(), freeAddr(t)
	manual, err := os.ReadFile("../../../docs/security.md")
	if err != nil {
		t.Fatal(err)
	}
	_, settings, _ := strings.Cut(string(manual), "```yaml\nscrape_configs:")
	settings, _, _ = strings.Cut(settings, "```")
	rules, err := filepath.Abs("../../../deploy/prometheus/onced.rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{
		"onced-ca.pem": string(authorities(t, c.file).Trusted()),
		"onced.token":  c.onced(0, "token", "create", "prometheus", "--role", "monitor"),
		"prometheus.yml": "global: {scrape_interval: 200ms, scrape_timeout: 200ms, evaluation_interval: 200ms}\nrule_files: [" + rules + "]\nscrape_configs:" +
			strings.NewReplacer("/etc/prometheus/", dir+"/", `"10.0.0.1:8001", "10.0.0.2:8001", "10.0.0.3:8001"`, `"`+c.nodes[0].HTTP+`"`).Replace(settings),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	startServer(t, exec.Command(program, "--config.file", dir+"/prometheus.yml", "--storage.tsdb.path", dir+"/data", "--web.listen-address", addr), &process.Log{}, addr)
	ask := func(path string) string {
		res, err := http.Get("http://" + addr + "/api/v1/" + path)
		if err != nil {
			return ""
		}
		defer res.Body.Close()
		response, _ := io.ReadAll(res.Body)
		return string(response)
	}
	eventually.True(t, "Prometheus to read the metrics", func() bool {
		return strings.Contains(ask("query?query="+url.QueryEscape(`onced_members{job="onced"}`)), `,"1"]`)
	})
	eventually.True(t, "all alerts to be evaluated", func() bool {
		said := ask("rules")
		return strings.Contains(said, "OncedDiskFull") && !strings.Contains(said, `"health":"unknown"`) && !strings.Contains(said, `"health":"err"`)
	})
}

func TestTheUnitsForSystemdAreRight(t *testing.T) {
	program := installed(t, "systemd-analyze", "systemd")
	binary, err := os.Executable() // systemd wants one that exists
	if err != nil {
		t.Fatal(err)
	}
	units, _ := filepath.Glob("../../../deploy/systemd/*.service")
	if len(units) != 2 {
		t.Errorf("there are the units %v", units)
	}
	for _, unit := range units {
		text, err := os.ReadFile(unit)
		if err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(t.TempDir(), filepath.Base(unit))
		if err := os.WriteFile(file, bytes.ReplaceAll(text, []byte("/usr/local/bin/onced"), []byte(binary)), 0o644); err != nil {
			t.Fatal(err)
		}
		// It also warns about the host's own units. --recursive-errors=no would need systemd 250.
		if out, err := exec.Command(program, "verify", file).CombinedOutput(); err != nil || bytes.Contains(out, []byte(filepath.Base(unit))) {
			t.Errorf("%s: %v\n%s", unit, err, out)
		}
	}
}

func TestTheUnitOfANodeWaitsForTheClock(t *testing.T) {
	unit, err := os.ReadFile("../../../deploy/systemd/onced.service")
	if !regexp.MustCompile(`(?m)^After=.*\btime-sync\.target`).Match(unit) {
		t.Errorf("the unit is not ordered after time-sync.target (%v)", err)
	}
}

func TestTheAlertsAreAboutMetricsOfTheManual(t *testing.T) {
	rules, err := os.ReadFile("../../../deploy/prometheus/onced.rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var manual []byte
	pages := markdown.Pages(t, "../../../docs")
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		manual = append(manual, text...)
	}
	names := regexp.MustCompile(`\bonced_[a-z_]+`).FindAll(rules, -1)
	if len(names) < 10 {
		t.Errorf("only %d metrics are named", len(names))
	}
	for _, name := range names {
		name = bytes.TrimSuffix(name, []byte("_count")) // of a histogram
		if !bytes.Contains(manual, append([]byte("`"), name...)) {
			t.Errorf("there is an alert about %s, which is not in docs/", name)
		}
	}
}

func TestTheRunbookCallsTheCriticalAlertsUrgent(t *testing.T) {
	rules, err := os.ReadFile("../../../deploy/prometheus/onced.rules.yaml")
	runbook, err2 := os.ReadFile("../../../docs/runbook.md")
	urgent, _, found := strings.Cut(string(runbook), "All other alerts")
	if err != nil || err2 != nil || !found {
		t.Fatal("the rules or the runbook's list of urgent alerts are missing", err, err2)
	}
	canBeCritical := map[string]bool{} // a name can have a rule for each severity
	for _, alert := range strings.Split(string(rules), "- alert: ")[1:] {
		name, _, _ := strings.Cut(alert, "\n")
		canBeCritical[name] = canBeCritical[name] || strings.Contains(alert, "severity: critical")
	}
	for name, critical := range canBeCritical {
		if critical != strings.Contains(urgent, "`"+name+"`") {
			t.Errorf("%s: critical is %v, and the runbook says otherwise", name, critical)
		}
	}
}
