package solo

import (
	"bytes"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The history of a real node is valid, gives every rule something to examine, and can be
// read back from its file.
func TestRealHistoryIsValid(t *testing.T) {
	var file bytes.Buffer
	h, err := Run(t.Context(), Config{Dir: t.TempDir(), Seed: 7, Duration: 4 * time.Second, MinKeys: 200, Bursts: !testing.Short(), To: &file})
	if err != nil {
		t.Fatal(err)
	}
	v := check.History(t.Context(), h, check.Options{MinCalls: 200})
	for _, f := range v.Findings {
		t.Errorf("%s %v: %s", f.Rule, f.Key, f.What)
		for _, c := range f.Calls {
			t.Log(c.Line())
		}
		for _, e := range f.Effects {
			t.Log(e.Line())
		}
	}
	if v.Outcome != check.Valid {
		t.Errorf("it is %s: %q", v.Outcome, v.Reasons)
	}
	for _, r := range v.Rules {
		t.Logf("%s looked at %d", r.Name, r.Examined)
		if r.Examined == 0 && r.Name != "library-results" && r.Name != "needs-quorum" { // only the failover test has cases for these
			t.Errorf("the rule %s looked at nothing", r.Name)
		}
	}
	t.Logf("%+v, %d keys, checked in %v", v.Calls, v.Keys, v.Took)
	read, err := history.Read(&file)
	if err != nil {
		t.Fatal(err)
	}
	if again := check.History(t.Context(), read, check.Options{MinCalls: 200}); again.Outcome != v.Outcome || again.Calls != v.Calls {
		t.Errorf("read from its file it is %s with %+v, and was %s with %+v", again.Outcome, again.Calls, v.Outcome, v.Calls)
	}
}
