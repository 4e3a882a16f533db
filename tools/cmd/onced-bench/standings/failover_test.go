package standings

import (
	"bytes"
	"encoding/xml"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestTheChartShowsWhatTheFileHas(t *testing.T) {
	var file, chart bytes.Buffer
	err := WriteFailovers(&file, []Failover{
		{"the leader is <killed>, too", "onced", 40 * time.Millisecond, 80 * time.Millisecond, time.Minute},
		{"the leader is <killed>, too", "etcd", 1200 * time.Millisecond, 2 * time.Second, 2 * time.Second},
		{"the leader hangs", "onced", 500 * time.Millisecond, time.Second, time.Minute},
	})
	if err != nil {
		t.Fatal(err)
	}
	all, err := ReadFailovers(&file)
	if err != nil {
		t.Fatal(err)
	}
	var svg struct {
		Texts []string `xml:"text"`
		Rects []struct {
			Width string `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := WriteFailoverChart(&chart, all); err != nil {
		t.Fatal(err)
	}
	if err := xml.Unmarshal(chart.Bytes(), &svg); err != nil {
		t.Fatalf("%v in:\n%s", err, &chart)
	}
	texts := []string{
		"Failover time when the leader is <killed>, too", "onced", "40 ms (worst: 80 ms)", "etcd", "1.2 s (worst: over 2 s)",
		"Failover time when the leader hangs", "onced", "500 ms (worst: 1.0 s)",
	}
	var widths []string
	for _, r := range svg.Rects[1:] { // after the background
		widths = append(widths, r.Width)
	}
	if !slices.Equal(svg.Texts, texts) || !slices.Equal(widths, []string{"14.4", "7.2", "360.0", "216.0", "180.0", "90.0"}) {
		t.Errorf("it has the texts %q, and bars of %q", svg.Texts, widths)
	}
}

func TestAnotherFileIsNoChart(t *testing.T) {
	for file, want := range map[string]string{
		"":                                  "needs the heading",
		"fault,system,median,worst,limit\n": "needs the heading",
		"system,round\nonced,1\n":           "needs the heading",
		"fault,system,median,worst,limit\nkill,onced,soon,1s,9s\n": `line 2: time: invalid duration "soon"`,
	} {
		if _, err := ReadFailovers(strings.NewReader(file)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: error %v; want %q", file, err, want)
		}
	}
}
