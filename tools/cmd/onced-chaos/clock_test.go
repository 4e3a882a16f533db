package main

import (
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

// Only the tool's clock steps here. Package check tests what a step excuses.
func TestAStepOfTheClockIsRecordedAndNamed(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
	onced := oncedFile(t)
	t.Chdir(t.TempDir())
	began := sync.OnceValue(time.Now)
	wallClock = func() time.Time {
		if time.Since(began()) > failoverTTL {
			return time.Now().Add(-time.Hour)
		}
		return time.Now()
	}
	t.Cleanup(func() { wallClock = time.Now })

	failover, _ := called(t.Context(), "failover", "--rounds", "1", "--onced", onced, "--out", "out")
	fitsWidth(t, failover)
	page, err := os.ReadFile("out/report.html")
	if err != nil {
		t.Fatalf("%v\n%s", err, failover)
	}
	checked, _ := called(t.Context(), "check", "out/history.ndjson")
	for what, text := range map[string]string{"failover": failover, "the report": string(page), "check": checked} {
		if !strings.Contains(text, "clock stepped") || !strings.Contains(text, "1h0m0s") {
			t.Errorf("%s does not name the step:\n%.2000s", what, text)
		}
	}
}
