package fsm

import (
	"slices"
	"testing"
)

// batchOf moves the NotAfter of the creates to their batch, as a node sends it.
func batchOf(creates ...*Command) *Command {
	batch := NewBatch(creates)
	for _, c := range creates {
		batch.NotAfter, c.NotAfter = c.NotAfter, 0
	}
	return batch
}

func newBatchRig(t *testing.T) *rig {
	r := newRig(t)
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: FollowLevel})
	return r
}

func codesOf(batch *Outcome) (codes []Code) {
	for _, o := range batch.Outcomes {
		codes = append(codes, o.Code)
	}
	return codes
}

func TestABatchHasTheEffectOfItsCreates(t *testing.T) {
	creates := func() []*Command {
		return []*Command{
			stores("a", unique("email", "x")), stores("b", unique("email", "x")), stores("c", key("a")), stores("d", key("a"), fingerprint("other")),
			stores("e", key("no key")), stores("f", ttl(1000), lasting(1000)), stores("g", replacing("none")),
		}
	}
	alone, together := newBatchRig(t), newBatchRig(t)
	for _, ms := range []int64{0, 3000} { // the second is a copy, which arrives after the key f has expired
		want, got := alone.at(ms).apply(creates()...), together.at(ms).do(batchOf(creates()...)).Outcomes
		if !slices.EqualFunc(got, want, func(a, b *Outcome) bool { return slices.Equal(encode(t, a), encode(t, b)) }) || alone.hash() != together.hash() {
			t.Errorf("at %d ms, the outcomes are %v, and alone %v. Or the states differ", ms, got, want)
		}
	}
	if o := together.at(5001).do(batchOf(creates()...)); o.Code != Code_TOO_LATE {
		t.Errorf("a late copy gets %s", brief(o))
	}
	if n := CountOf(encode(t, batchOf(creates()...))); n != 7 || CountOf(encode(t, stores("a"))) != 1 {
		t.Errorf("it counts %d creates", n)
	}
}

func TestNoCreateOvertakesAnOutdatedOne(t *testing.T) {
	r := newBatchRig(t)
	r.idOf(stores("old"))
	o := r.do(batchOf(stores("a"), stores("b", func(c *Command) { c.UniqueVersion = 7 }), stores("c"), stores("retry", key("old"))))
	if got := codesOf(o); !slices.Equal(got, []Code{Code_CREATED, Code_OUTDATED, Code_OUTDATED, Code_REPLAY}) {
		t.Errorf("the outcomes are %v", got)
	}
}

func TestABatchTakesOnlyCreates(t *testing.T) {
	r := newBatchRig(t)
	for _, other := range []*Command{claim("A"), create("A", "id1"), batchOf(stores("b"), stores("c"))} {
		if o := r.do(NewBatch([]*Command{stores("a"), other})); o.Code != Code_REFUSED {
			t.Errorf("a batch with a %v gets %s", other.Kind, brief(o))
		}
	}
	r.wantsListed()
}
