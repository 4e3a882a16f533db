package fsm

import (
	"fmt"
	"slices"
	"testing"
)

// dueLists returns the keys in each due list.
func (r *rig) dueLists() (lists []string) {
	r.Helper()
	for p, err := range r.store.Scan([]byte{tableDue}, []byte{tableDue + 1}) {
		decoded, openErr := openStored(p)
		if err != nil || openErr != nil {
			r.Fatal(err, openErr)
		}
		var keys []string
		list, isList := decoded.(dueList)
		for _, listed := range list {
			keys = append(keys, splitName(listed.key).Key)
		}
		if isList {
			lists = append(lists, fmt.Sprint(keys))
		}
	}
	return lists
}

func (r *rig) wantsLists(want ...string) {
	r.Helper()
	if got := r.dueLists(); !slices.Equal(got, want) {
		r.Errorf("the due lists are %v, want %v", got, want)
	}
	r.recount()
}

func TestTheCreatesOfAnEntryShareAListForEachTTL(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	r.apply(stores("a"), stores("b", ttl(20_000)), stores("c"), claim("other"))
	r.do(stores("d"))
	r.wantsLists("[a c]", "[d]", "[b]")
	if o := r.at(10_000).do(expire(2)); o.Count != 3 || r.Meta().Completed != 2 { // the lease, and then a whole list
		t.Errorf("the sweep counts %d, and leaves %d keys", o.Count, r.Meta().Completed)
	}
	if until := r.Meta().SweptUntil - start; until != 9999 {
		t.Errorf("d is left, and all counts as swept until %d", until)
	}
	r.wantsLists("[d]", "[b]")
	golden(t, "stored-due-list", slices.Concat(r.firstPair(tableDue).Key, r.firstPair(tableDue).Value))
}

func (r *rig) firstPair(table byte) Pair {
	for p := range r.store.Scan([]byte{table}, nil) {
		return p
	}
	return Pair{}
}

func TestADueListHasALimit(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	var creates []*Command
	for i := range maxListed + 2 {
		creates = append(creates, stores(fmt.Sprint(i)))
	}
	r.apply(creates...)
	r.expect(forget("F", maxListed+1, key(fmt.Sprint(maxListed))), Code_OK)
	if lists := r.dueLists(); len(lists) != 2 || lists[1] != fmt.Sprint([]int{maxListed + 1}) {
		t.Errorf("the due lists are %v", lists)
	}
}

func TestARecordThatChangesLeavesItsList(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	made := r.apply(stores("erased"), stores("forgotten"), stores("again"), stores("claimed"), stores("kept"))
	r.apply(stores("alone"), forget("F", 6, key("alone"))) // its list is still open
	r.expect(deleteResource(made[0].Record.ResourceId, erasing), Code_OK)
	r.expect(forget("G", 2, key("forgotten")), Code_OK)
	r.wantsLists("[again claimed kept]")

	r.at(10_000).apply(stores("second", key("again"), notAfter(11_000)), claim("C", key("claimed")))
	r.wantsLists("[kept]", "[again]")
	if r.do(expire(100)); r.lookup("again") == nil || r.lookup("claimed") == nil {
		t.Error("the sweep of the old list has removed a key that was used again")
	}
	r.wantsLists("[again]")
}

func TestKeysThatAreUsedAgainShareAListToo(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	r.apply(stores("a"), stores("b"))
	r.at(10_000).apply(stores("x", key("a"), notAfter(11_000)), stores("y", key("b"), notAfter(11_000)))
	r.wantsLists("[a b]")
}

func TestADamagedDueListRemovesNothing(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	r.apply(stores("a"), stores("b", ttl(20_000)))
	list, batch := r.firstPair(tableDue), r.store.Batch()
	damaged := slices.Clone(list.Value)
	damaged[slices.Index(damaged[9:], 'a')+9] = 'b'
	batch.Set(list.Key, damaged)
	if err := batch.Commit(); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Apply([]LogEntry{{Index: r.index + 1, Term: 1, Data: entry(t, start+10_000, expire(9))}}); err == nil || r.lookup("b") == nil {
		t.Errorf("the sweep gets %v, and b is %v", err, r.lookup("b"))
	}
}

func TestASalvageBlocksTheLostKeysOfAList(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	r.apply(stores("a"), stores("b"), stores("c"))
	loss := r.salvaged(func(p Pair) bool { return p.Key[0] == tableRecord && splitName(p.Key).Key == "b" })
	if !slices.Equal(loss.Keys, []Key{{"ns", "b"}}) || loss.Unnamed != 0 {
		t.Errorf("the loss is %+v", loss)
	}
	r.wants(Code_REPLAY, stores("retry", key("a")))
	r.wants(Code_OUTCOME_UNKNOWN, stores("retry", key("b")))
	r.recount()
}

// A damaged Pebble also yields rows that were swept, and one of them must not pass for a lost record of its key.
func TestASalvageIgnoresSweptRows(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	r.do(stores("first", key("k")))
	swept := r.firstPair(tableRecord)
	r.at(10_001).do(expire(9))
	r.do(stores("second", key("k"), notAfter(11_000)))
	batch := r.store.Batch()
	batch.Set(swept.Key, swept.Value)
	if err := batch.Commit(); err != nil {
		t.Fatal(err)
	}
	if loss := r.salvaged(inTables()); !slices.Equal(loss.Keys, []Key{{"ns", "k"}}) {
		t.Errorf("the loss is %+v", loss)
	}
}
