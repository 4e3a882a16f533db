package main

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/tools/internal/rawhttp"
)

func TestPaymentMeasuresEachSizeLoadAndBuild(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes long")
	}
	dir := t.TempDir()
	out, progress, err := runBench(t.Context(), "payment", "--dir", dir, "--onced", onced(t), "--than", onced(t),
		"--response-bytes", "20000", "--connections", "2", "--rates", "20", "--rounds", "1", "--duration", "1s")
	if err != nil {
		t.Fatalf("%v\n%s", err, progress)
	}
	var rows []string
	for _, line := range strings.Split(strings.TrimSpace(out), "\n")[1:] {
		words := strings.Fields(line)
		build := max(slices.Index(words, "this"), slices.Index(words, "other"))
		rows = append(rows, strings.Join(words[:build+1], " "))
	}
	var want []string
	for _, load := range []string{"new 2 conn.", "new 20 a second", "replay 2 conn.", "replay 20 a second"} {
		want = append(want, "20,000 "+load+" this", "20,000 "+load+" other")
	}
	if !slices.Equal(rows, want) {
		t.Errorf("table:\n%s", out)
	}
	wantEmpty(t, dir)
}

func TestBuildsAreComparedRoundByRound(t *testing.T) {
	r := paymentRow{sidecarCPU: []float64{80, 300, 90}, than: &paymentRow{sidecarCPU: []float64{100, 400, 100}}}
	if got := r.ofOther(); got != "0.80 (0.75–0.90)" {
		t.Error(got)
	}
}

func TestAPaymentsResponseMustBeWhole(t *testing.T) {
	const whole = `{"id":"000000000000000000000000000000000001","data":{},"receipt":"abc"}`
	o := &operator{responseBytes: len(whole)}
	for body, want := range map[string]outcome{
		whole: done, strings.Replace(whole, "abc", "ab", 1): wrong, strings.Replace(whole, "{}", "[]", 1): wrong,
	} {
		if got, err := o.checkCreated(rawhttp.Response{Body: []byte(body)}, []byte("{}")); got != want {
			t.Errorf("%s is %s: %v", body, got, err)
		}
	}
}

func TestTheRouteIsThatOfTheGuide(t *testing.T) {
	guide, err := os.ReadFile("../../../examples/ledger/README.md")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(guideRoute) {
		if !strings.Contains(string(guide), strings.TrimSpace(line)) {
			t.Errorf("the guide does not have %q", line)
		}
	}
}
