package plant

import (
	"reflect"
	"testing"

	"github.com/onced/onced/tools/chaos/history"
)

// Each bug has a name and a rule, and In returns false for an empty history.
func TestNothingIsPlantedWhereNothingIs(t *testing.T) {
	names := map[string]bool{}
	for _, f := range Faults() {
		if f.Name == "" || f.Rule == "" || names[f.Name] {
			t.Errorf("%q by %q: the name is taken, or one is missing", f.Name, f.Rule)
		}
		names[f.Name] = true
		h := &history.History{End: &history.End{}}
		if _, planted, err := f.In(h); planted || err != nil {
			t.Errorf("%s is planted in nothing: %t, %v", f.Name, planted, err)
		}
	}
}

// In changes a copy, never the history itself.
func TestTheHistoryStaysAsItIs(t *testing.T) {
	make := func() *history.History {
		return &history.History{
			Run: history.Run{Format: history.Format}, States: []*history.State{{Node: "n1", Index: 1, Hash: "a"}}, End: &history.End{},
		}
	}
	h := make()
	planted, ok, err := Fault{plant: diverge}.In(h)
	if err != nil || !ok || len(planted.States) != 2 || planted.States[1].Hash == "a" {
		t.Errorf("it is planted as %+v: %t, %v", planted, ok, err)
	}
	if !reflect.DeepEqual(h, make()) {
		t.Errorf("the history became %+v", h)
	}
}

// A key with a TTL of 2 s is used at once, and again after 1 s. The steps come in between.
func TestStepsLeaveOutOnlyKeysThatTheyMayHaveExpired(t *testing.T) {
	const ms = 1_000_000
	k := &keyHistory{calls: []*history.Call{{End: 10 * ms, TTL: 2000 * ms}, {Begin: 1000 * ms, End: 1010 * ms, TTL: 2000 * ms}}}
	for _, test := range []struct {
		steps int
		by    history.Nano
		want  bool
	}{{1, 500 * ms, false}, {1, 900 * ms, true}, {10, 90 * ms, true}, {1, -900 * ms, false}} {
		p := planter{History: new(history.History)}
		for range test.steps {
			p.ClockSteps = append(p.ClockSteps, &history.ClockStep{Begin: 500 * ms, End: 520 * ms, By: test.by})
		}
		if got := p.stepsMayExpire(k); got != test.want {
			t.Errorf("%+v: got %t", test, got)
		}
	}
}
