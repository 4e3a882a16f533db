package fsm

import (
	"bytes"
	"testing"

	"github.com/onced/onced/internal/limits"
)

func TestReseatedStateBelongsToNoClusterAndKeepsTheRest(t *testing.T) {
	r := newRig(t)
	r.do(create("A", "id-1", key("made"), unique("email", "a@example.com")))
	granted := r.do(claim("B", key("held")))
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: 1})
	r.index++
	if _, err := r.Apply([]LogEntry{{Index: r.index, Term: 3, Configuration: []byte("servers")}}); err != nil {
		t.Fatal(err)
	}
	was, before := r.Meta(), contents(t, r.store)
	if err := r.Reseat(); err != nil {
		t.Fatal(err)
	}
	want := &Meta{
		Time: was.Time, Fence: was.Fence, FeatureLevel: was.FeatureLevel,
		Claimed: was.Claimed, Completed: was.Completed, Unknown: was.Unknown, Resources: was.Resources,
	}
	check := func() {
		t.Helper()
		got, err := r.Meta().MarshalVT()
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(got, encode(t, want)) {
			t.Errorf("meta is %v, want %v", r.Meta(), want)
		}
	}
	check()
	r.reopen()
	check()
	for k, v := range contents(t, r.store) {
		if k != string(metaKey) && before[k] != v {
			t.Errorf("what is stored under table %q was changed", k[:1])
		}
		delete(before, k)
	}
	if len(before) > 0 {
		t.Errorf("%d entries of the store are gone", len(before))
	}

	// The new cluster's log begins at its beginning.
	r.index = 0
	if o := r.do(claim("C", key("new"))); o.Code != Code_NOT_BOUND {
		t.Errorf("before its binding it returns %s", brief(o))
	}
	r.do(&Command{Kind: Kind_BIND, ClusterId: bytes.Repeat([]byte{7}, 16), Nodes: []*Node{node("m1", "x", 'X')}})
	if o := r.do(create("A", "id-1", key("made"), unique("email", "a@example.com"))); o.Code != Code_CREATED {
		t.Errorf("the create again: %s", brief(o))
	}
	if o := r.do(claim("C", key("new"))); o.Code != Code_GRANTED || o.Record.Fence <= granted.Record.Fence+fenceSkip || o.Record.Fence >= limits.MaxFence {
		t.Errorf("a new claim: %s", brief(o))
	}
	late := complete(granted.Record.Fence, "x")
	key("held")(late)
	if o := r.do(late); o.Code != Code_OK {
		t.Errorf("the completion of a claim that was backed up: %s", brief(o))
	}
}

// reseat restores the state to a new cluster.
func (r *rig) reseat() {
	r.Helper()
	if err := r.Reseat(); err != nil {
		r.Fatal(err)
	}
	r.index = 0
	if o := r.do(&Command{Kind: Kind_BIND, ClusterId: bytes.Repeat([]byte{7}, 16), Nodes: []*Node{node("m1", "x", 'X')}}); o.Code != Code_OK {
		r.Fatalf("binding: %s", brief(o))
	}
}

// One backup is restored to three clusters, a second apart. What each of them becomes is restored
// again within the same second.
func TestNoTwoClustersOfOneBackupGrantTheSameFence(t *testing.T) {
	last := uint64(0)
	for second := range int64(3) {
		r := newRig(t)
		r.do(claim("A"))
		r.now += 1000 * second
		r.reseat()
		first := r.do(claim("B", key("new"))).Record.Fence
		if first < last+1_000_000 {
			t.Errorf("after %d s the fence is %d, and was %d", second, first, last)
		}
		r.reseat()
		if again := r.do(claim("C", key("newer"))).Record.Fence; again < first+1_000_000 {
			t.Errorf("restored once more the fence is %d, and was %d", again, first)
		}
		last = first
	}
}

func TestReseatRefusesToRunOutOfFences(t *testing.T) {
	r := newRig(t)
	r.do(claim("A"))
	for range limits.MaxFence / fenceSkip {
		if r.Meta().Fence > limits.MaxFence-2*fenceSkip {
			break
		}
		r.reseat()
	}
	before := r.hash()
	if err := r.Reseat(); err == nil || r.Meta().Fence > limits.MaxFence {
		t.Errorf("the fence may pass 2^53, and is %d", r.Meta().Fence)
	}
	if r.hash() != before {
		t.Error("the refusal changed the state")
	}
}

func contents(t *testing.T, store Store) map[string]string {
	t.Helper()
	all := map[string]string{}
	for p, err := range store.Scan(nil, nil) {
		if err != nil {
			t.Fatal(err)
		}
		all[string(p.Key)] = string(p.Value)
	}
	return all
}
