package fsm

import (
	"bytes"
	"slices"
	"testing"

	"github.com/onced/onced/fsm/store"
)

// salvaged replaces the state of r by what is left without the pairs that are lost, and after the entries of log.
func (r *rig) salvaged(lost func(Pair) bool, log ...*Command) Loss {
	r.Helper()
	damaged, into := r.store, store.NewMem()
	s, err := NewSalvage(into, func(yield func(Pair, error) bool) {
		for p, err := range damaged.Scan(nil, nil) {
			if !lost(p) && !yield(p, err) {
				return
			}
		}
	})
	if err != nil {
		r.Fatal(err)
	}
	for _, c := range log {
		r.index++
		if err := s.Apply(LogEntry{Index: r.index, Term: 1, Data: entry(r.TB, r.now, c)}); err != nil {
			r.Fatal(err)
		}
	}
	loss, err := s.Finish()
	if err != nil {
		r.Fatal(err)
	}
	r.store = into
	r.reopen()
	return loss
}

func (r *rig) wants(code Code, c *Command) {
	r.Helper()
	if o := r.do(c); o.Code != code {
		r.Errorf("%v of %s gets %v, want %v", c.Kind, c.Key, o.Code, code)
	}
}

func withKeysToLose(t *testing.T) *rig {
	r := newRig(t)
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: DeleteLevel}) // with a list of unique fields, a salvage changes Meta (unique_test.go)
	r.do(withToken(1, complete(r.do(claim("A", token(1), sameAs("order", 5000, true))).Record.Fence, "paid")))
	r.do(claim("B", key("open"), block))
	r.do(create("C", "id-1", key("made"), unique("email", "a@example.com")))
	r.do(release(r.do(claim("D", key("gone"))).Record.Fence, key("gone")))
	return r
}

func inTables(tables ...byte) func(Pair) bool {
	return func(p Pair) bool { return slices.Contains(tables, p.Key[0]) }
}

func TestASalvageRebuildsLostIndexes(t *testing.T) {
	r := withKeysToLose(t)
	before := r.hash()
	loss := r.salvaged(inTables(tableDue, tableBlocked, tableSubject, tablePurchase, tableUnique))
	if len(loss.Keys) > 0 || loss.Unnamed != 0 || loss.Resources != 0 || r.hash() != before {
		t.Errorf("the loss is %+v, or the state differs", loss)
	}
}

func TestALostKeyIsBlockedForEveryRequest(t *testing.T) {
	r := withKeysToLose(t)
	loss := r.salvaged(inTables(tableRecord))
	if want := []Key{{"ns", "made"}, {"ns", "open"}, {"token1", "k"}}; !slices.Equal(loss.Keys, want) || loss.Unnamed != 0 {
		t.Errorf("the loss is %+v", loss)
	}
	r.at(20_000) // after the ttl, which is lost too
	r.wants(Code_OUTCOME_UNKNOWN, claim("E", token(1)))
	r.wants(Code_CREDENTIAL_CHANGED, claim("F", token(2)))
	r.wants(Code_OUTCOME_UNKNOWN, cancel("G", key("open")))
	r.wants(Code_OUTCOME_UNKNOWN, create("H", "id-2", key("made")))
	r.wants(Code_OK, resolve("I", r.lookup("open").Fence, key("open"), responding("by hand")))
	r.wants(Code_REPLAY, claim("J", key("open")))
	r.wants(Code_OK, resolve("K", r.lookup("made").Fence, key("made"), retrying))
	r.wants(Code_CREATED, create("L", "id-2", key("made")))
	r.at(2 * restoreDoubt).do(expire(100))
	if m := r.Meta(); m.Claimed+m.Completed+m.Unknown+m.Blocked != 0 {
		t.Errorf("after all have expired, the counters are %v", m)
	}
}

func TestASalvageCountsWhatItCannotName(t *testing.T) {
	r := withKeysToLose(t)
	loss := r.salvaged(func(p Pair) bool { return p.Key[0] == tableResource || bytes.HasSuffix(p.Key, []byte("\x00open")) })
	if !slices.Equal(loss.Keys, []Key{{"ns", "made"}}) || loss.Unnamed != 1 || loss.Resources != 1 || !slices.Equal(loss.ResourceIDs, []Key{{"ns", "id-1"}}) {
		t.Errorf("the loss is %+v", loss)
	}
	r.recount()
}

// In the cluster the key "open" was released and granted again. Its stand-in takes no fence, so k gets another.
func TestAResponseThatTheSalvagedStateRefusesBlocksItsKey(t *testing.T) {
	r := withKeysToLose(t)
	fence := r.Meta().Fence
	loss := r.salvaged(func(p Pair) bool { return p.Key[0] == tableRecord && bytes.HasSuffix(p.Key, []byte("\x00open")) },
		release(r.lookup("open").Fence, key("open")), claim("E", key("open")), claim("F"), complete(fence+2, "paid"))
	if !slices.Equal(loss.Keys, []Key{{"ns", "k"}, {"ns", "open"}}) {
		t.Errorf("the loss is %+v", loss)
	}
	r.recount()
	r.at(2000).wants(Code_OUTCOME_UNKNOWN, claim("G"))
}
