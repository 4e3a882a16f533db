package fsm

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func toLevel(n uint32) *Command { return &Command{Kind: Kind_FEATURE_LEVEL, Level: n} }

// blockedKeys returns at most limit blocked keys after the key after.
func (r *rig) blockedKeys(after Key, limit int) (keys []Key) {
	r.Helper()
	held, err := r.Blocked(after, limit)
	if err != nil {
		r.Fatal(err)
	}
	for _, h := range held {
		if h.Record.State != State_UNKNOWN || h.Record.OnLapse != OnLapse_BLOCK {
			r.Errorf("the record of %v is %v", h.Key, h.Record)
		}
		keys = append(keys, h.Key)
	}
	return keys
}

func (r *rig) wantBlocked(after Key, limit int, want ...Key) {
	r.Helper()
	if got := r.blockedKeys(after, limit); !reflect.DeepEqual(got, want) {
		r.Errorf("blocked are %v, want %v", got, want)
	}
	r.recount()
}

func TestBlockedKeysOfAllNamespacesAreListedInOrder(t *testing.T) {
	r := newRig(t)
	r.do(toLevel(SpellingLevel))
	all := []Key{{"a", "k2"}, {"a", "k3"}, {"ab", "k1"}, {"b", "k1"}}
	for i, k := range []int{2, 0, 3, 1} {
		r.do(claim(fmt.Sprint("A", i), namespace(all[k].Namespace), key(all[k].Key), block))
	}
	r.do(claim("R", namespace("a"), key("again")))
	r.do(claim("L", namespace("a"), key("longer"), block, leased(2000)))
	r.wantBlocked(Key{}, 9)
	r.at(1000).do(expire(3))
	if n := r.Meta().Blocked; n != 2 {
		t.Errorf("%d keys are counted, want the 2 that were swept", n)
	}
	r.wantBlocked(Key{}, 9, all...) // the others lapsed, too
	r.wantBlocked(Key{}, 2, all[:2]...)
	r.wantBlocked(all[1], 9, all[2:]...)
	r.wantBlocked(Key{"a", ""}, 1, all[0])
	r.wantBlocked(all[3], 9)
	r.do(expire(9))
	r.wantBlocked(Key{}, 9, all...)
	r.do(release(1, namespace("ab"), key("k1")))
	r.do(command(Kind_COMPLETE, "c", []change{fenced(2), responding("done"), namespace("a"), key("k2")}))
	r.wantBlocked(Key{}, 9, all[1], all[3])
	r.at(11_000) // when they have expired, swept or not
	r.do(&Command{Kind: Kind_READ})
	r.wantBlocked(Key{}, 9, Key{"a", "longer"})
}

// The leader logs these keys.
func TestApplyNamesTheKeysThatAreBlockedFromThenOn(t *testing.T) {
	for _, test := range []struct {
		name   string
		before []step
		c      *Command
		want   bool
	}{
		{"a lapse that a sweep notices", []step{granted1(block), {at: 1000}}, expire(1), true},
		{"a lapse that a claim notices", []step{granted1(block), {at: 1000}}, claim("B"), true},
		{"a failure", []step{granted1(block)}, fail(1), true},
		{"a lapse after which the next claim runs", []step{granted1(), {at: 1000}}, expire(1), false},
		{"another claim of a blocked key", []step{granted1(block), failed1(1)}, claim("B"), false},
		{"a note", []step{granted1(block), failed1(1)}, note(1, "busy"), false},
		{"a completion", []step{granted1(block), failed1(1)}, complete(1, "done"), false},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := newRig(t)
			for _, s := range test.before {
				r.at(s.at)
				if s.c != nil {
					r.do(s.c)
				}
			}
			r.do(test.c)
			if got := len(r.last.Blocked) == 1 && r.last.Blocked[0].Key == (Key{"ns", "k"}); got != test.want || len(r.last.Blocked) > 1 {
				t.Errorf("blocked from now on are %v", r.last.Blocked)
			}
		})
	}
}

// Below SpellingLevel the store has no table of blocked keys, because older releases could not read
// it.
func TestOlderBlockedKeysAreFoundAfterAnUpgrade(t *testing.T) {
	r := newRig(t)
	var claims []*Command
	for i := range 2500 {
		claims = append(claims, claim(fmt.Sprint("A", i), key(fmt.Sprintf("k%04d", i)), block))
	}
	r.apply(claims...)
	r.at(1000).do(expire(2400))
	r.recount()
	if r.Meta().Blocked != 0 || r.Meta().ListsBlocked() {
		t.Fatal("there is a table of blocked keys in a cluster whose older nodes do not know it")
	}
	r.do(toLevel(SpellingLevel))
	steps := 0
	for ; !r.Meta().ListsBlocked(); steps++ {
		if _, due, err := r.Due(r.now); !due || err != nil || steps > 9 {
			t.Fatalf("after %d steps nothing is due (%v), and the table is not complete", steps, err)
		}
		r.do(release(uint64(5+steps), key(fmt.Sprintf("k%04d", 4+steps)))) // the search has passed this key already, or will
		r.do(release(uint64(2001+steps), key(fmt.Sprintf("k%04d", 2000+steps))))
		r.do(expire(9))
		r.recount()
		r.reopen()
	}
	if got := len(r.blockedKeys(Key{}, 9999)); steps != 3 || got != 2500-2*steps {
		t.Errorf("after %d steps %d keys are blocked", steps, got)
	}
	if _, due, err := r.Due(r.now); !due || err != nil { // of the last hundred
		t.Errorf("Due is %t, %v", due, err)
	}
}

func TestNoteIsKeptUntilTheClaimIsCompleted(t *testing.T) {
	for _, s := range []script{
		{"of an unknown record", []step{
			{0, claim("A", block, from("/charges")), "GRANTED claimed fence=1 attempt=1 lease@1000 from=/charges"}, {1, fail(1), "OK unknown fence=1 attempt=1 ends@10001 from=/charges"},
			{2, note(1, "busy"), "OK unknown fence=1 attempt=1 ends@10001 from=/charges note=busy@2"},
			{3, note(1, "503"), "OK unknown fence=1 attempt=1 ends@10001 from=/charges note=503@3"},
			{4, claim("B"), "OUTCOME_UNKNOWN unknown fence=1 attempt=1 ends@10001 from=/charges note=503@3"},
			completed1(5), {6, note(1, "busy"), "STALE_FENCE"},
		}},
		{"of a claim that stands, up to the next", []step{
			granted1(), {1, note(1, "busy"), "OK claimed fence=1 attempt=1 lease@1000 note=busy@1"}, takenOver(1000),
		}},
		{"with another fence it is stale", []step{granted1(), {1, note(2, "busy"), "STALE_FENCE"}}},
		{"an absent record is stale", []step{{0, note(1, "busy"), "STALE_FENCE"}}},
	} {
		s.run(t)
	}
}

func TestLongTextsAreCut(t *testing.T) {
	r := newRig(t)
	path := "/" + strings.Repeat("ä", maxText)
	if got := r.do(claim("A", from(path))).Record.Origin.Path; got != path[:maxText-1] {
		t.Errorf("of a path of %d bytes %d are kept", len(path), len(got))
	}
	if got := r.do(note(1, path)).Record.Note.Text; got != path[:maxText-1] {
		t.Errorf("of a note of %d bytes %d are kept", len(path), len(got))
	}
}
