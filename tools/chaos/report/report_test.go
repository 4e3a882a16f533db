package report

import (
	"bytes"
	"image/png"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
)

func second(n int) history.Nano { return history.Span(time.Duration(n) * time.Second) }

// broken is a history in which a record is lost.
func broken() *history.History {
	h := &history.History{
		Run:     history.Run{Format: history.Format, Seed: 42, Nodes: []string{"n1", "n2"}, Load: second(9)},
		Faults:  []*history.Fault{{Kind: "kill", Nodes: []string{"n1"}, Begin: second(2), End: second(4), Evidence: "<b>it died</b>"}, {Kind: "pause", Begin: second(5), End: second(6)}},
		Leaders: []*history.Leader{{Node: "n1", Term: 1}, {At: second(3), Node: "n2", Term: 2}},
		End:     &history.End{At: second(9), LoadEnded: second(8), Calls: 3},
	}
	call := func(id uint64, at int, a *history.Response) *history.Call {
		return &history.Call{ID: id, Node: "n1", Kind: history.Create, Namespace: "default", Key: "k", TTL: second(100), Begin: second(at), End: second(at) + 1000, Response: a}
	}
	h.Calls = []*history.Call{
		call(1, 1, &history.Response{Status: 201, Digest: "d"}),
		call(2, 7, &history.Response{Status: 201, Digest: "e"}),
		{ID: 3, Node: "n2", Kind: history.Claim, Key: "other", Begin: second(3), End: history.Never},
	}
	return h
}

func read(t *testing.T, elements ...string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(elements...))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestReport(t *testing.T) {
	dir, h := t.TempDir(), broken()
	v := check.History(t.Context(), h, check.Options{})
	if err := Write(dir, h, v); err != nil {
		t.Fatal(err)
	}
	page := read(t, dir, Page)
	for _, want := range []string{"<h1>INVALID: a guarantee was violated</h1>", "same-bytes", "kill", "nothing: it is not counted", "&lt;b&gt;it died", "Seed 42", `<svg class="wide"`, `<svg class="narrow"`, "Longest time without a success<th>",
		"load for 8s", "one try, not one call", `load and faults<td class="n" data-name="from">0s<td class="n" data-name="to">6s`, `read-back<td class="n" data-name="from">8s<td class="n" data-name="to">9s`} {
		if !strings.Contains(page, want) {
			t.Errorf("the page does not have %q", want)
		}
	}
	for _, never := range []string{"http://", "https://", "<script", "<b>it died", "ZgotmplZ", "one-purchase", "What an application sees", "<img", "fill:#", "stroke:#", "font-family:Liberation", "every rule under Checks holds"} {
		if strings.Contains(page, never) {
			t.Errorf("the page has %q", never)
		}
	}
	if _, err := png.Decode(bytes.NewReader([]byte(read(t, dir, Plot)))); err != nil {
		t.Errorf("the plot is no PNG: %v", err)
	}
	found, err := filepath.Glob(filepath.Join(dir, Findings, "*.ndjson"))
	if err != nil || len(found) != len(v.Findings) {
		t.Fatalf("%d findings are written of %d, %v", len(found), len(v.Findings), err)
	}
	if text := read(t, strings.TrimSuffix(found[0], ".ndjson")+".txt"); !strings.Contains(text, "seed  42") || !strings.Contains(text, "digest=e") {
		t.Errorf("the first finding says\n%s", text)
	}
	part, err := history.Read(strings.NewReader(read(t, found[0])))
	if err != nil {
		t.Fatal(err)
	}
	if again := check.History(t.Context(), part, check.Options{}); again.Outcome != check.Invalid {
		t.Errorf("the part that shows it is %s by itself", again.Outcome)
	}
}

func TestTheReportOfAFailoverExplainsItself(t *testing.T) {
	dir, h := t.TempDir(), broken()
	h.Run.TestsExpiry, h.Run.Flags = true, []string{"--log-store=bolt"}
	h.Run.Nodes[1] = "<n2>"
	h.Faults[0].Nodes, h.Faults[0].End, h.Faults[0].Failover = []string{"<n2>"}, second(4)+history.Span(908*time.Millisecond), history.Span(448*time.Millisecond)
	h.Calls = append(h.Calls,
		&history.Call{ID: 4, Library: true, Kind: history.Create, Key: "a", Begin: second(1), End: second(1) + history.Span(5*time.Millisecond), Response: &history.Response{Status: 201}},
		&history.Call{ID: 5, Library: true, Kind: history.Create, Key: "b", Begin: second(2), End: history.Never, GaveUp: second(5)})
	v := check.History(t.Context(), h, check.Options{})
	v.Outcome = check.Valid
	if err := Write(dir, h, v); err != nil {
		t.Fatal(err)
	}
	rest := read(t, dir, Page)
	for _, want := range []string{ // in this order
		"<h1>valid: the history is linearizable</h1>", "What an application sees", `<b class="bad">1</b>`, "<b>3s</b>", "1 succeeded", "1 failed",
		">3000 ms</text>", ">kill</text>", ">&lt;n2&gt;</text>", "fill:var(--good)", "stroke:var(--bad)",
		FailoverGuarantees, "<code>--log-store=bolt</code>", "Responses per second", "Failover time<th>", ">4.9s<", ">448ms<",
	} {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("the page does not have %q, or has it too early", want)
		}
	}
	for _, never := range []string{"<n2>", "without a success", "ZgotmplZ"} {
		if strings.Contains(read(t, dir, Page), never) {
			t.Errorf("the page has %q", never)
		}
	}
}

func TestTheReportHasTheColoursAndTheTypeOfTheStatusPage(t *testing.T) {
	own, statusPage := read(t, "page.css"), read(t, "../../../api/ui/page.css")
	for _, declaration := range regexp.MustCompile(`--\w+: #\w+;|font: [^;]+;`).FindAllString(own, -1) {
		if !strings.HasPrefix(declaration, "--band") && !strings.Contains(statusPage, declaration) {
			t.Errorf("the status page does not have %s", declaration)
		}
	}
	for _, c := range allColours {
		if !strings.Contains(own, "--"+c.Variable+": "+strings.ToLower(c.hex())) {
			t.Errorf("page.css has another --%s than %s", c.Variable, c.hex())
		}
	}
}

// A run that ended at once also has a report.
func TestReportOfNothing(t *testing.T) {
	dir, h := t.TempDir(), &history.History{Run: history.Run{Nodes: []string{"n1"}}}
	if err := Write(dir, h, check.History(t.Context(), h, check.Options{})); err != nil {
		t.Fatal(err)
	}
	if page := read(t, dir, Page); !strings.Contains(page, "<h1>inconclusive: ") {
		t.Error("its verdict is not inconclusive")
	}
	if _, err := os.Stat(filepath.Join(dir, Findings)); !os.IsNotExist(err) {
		t.Errorf("there is a directory of findings: %v", err)
	}
}
