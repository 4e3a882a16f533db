package fsm

import (
	"bytes"
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/onced/onced/fsm/store"
)

// checkStandalone checks what the sweep takes on trust: each entry of the due index that has a size names a
// completed record that is due then, and that no other table names. It returns the records of those entries.
func (r *rig) checkStandalone() (records map[Key][]byte) {
	r.Helper()
	records, namedBy := map[Key][]byte{}, map[Key]byte{}
	for p, err := range r.store.Scan(nil, nil) {
		decoded, openErr := openStored(p)
		if err != nil || openErr != nil {
			r.Fatal(err, openErr)
		}
		switch p.Key[0] {
		case tableBlocked:
			namedBy[splitName(p.Key)] = tableBlocked
		case tablePurchase:
			for _, request := range decoded.(*SameRequests).Requests {
				namedBy[Key{splitName(p.Key).Namespace, request.Key}] = tablePurchase
			}
		case tableSubject:
			key, _, _ := bytes.Cut(p.Key[1+SubjectSize:], []byte{0})
			namedBy[Key{decoded.(*SubjectEntry).Namespace, string(key)}] = tableSubject
		case tableDue:
			if len(p.Value) == 0 {
				continue
			}
			at, target, _ := splitDueKey(p.Key)
			list, isList := decoded.(dueList)
			if !isList {
				list = dueList{{key: target}}
			}
			for _, named := range list {
				rec, err := readStored[Record](r.store, named.key)
				if err != nil || rec.GetState() != State_COMPLETED || rec.ExpiresAt != at {
					r.Fatalf("the entry of %q at %d has a size, and the record is %v, %v", named.key, at-start, briefRecord(rec), err)
				}
				records[splitName(named.key)] = encode(r, rec)
			}
		}
	}
	for name := range records {
		if table, named := namedBy[name]; named {
			r.Fatalf("the entry of %v has a size, and table %c names the record", name, table)
		}
	}
	return records
}

// withoutSizes makes a machine treat the due index as releases up to 0.10.0 do. They see no values, write
// none, and leave an entry as it is while its record keeps its deadline.
type withoutSizes struct{ Store }

type batchWithoutSizes struct{ Batch }

func (s withoutSizes) Batch() Batch { return batchWithoutSizes{s.Store.Batch()} }

func (b batchWithoutSizes) Set(key, value []byte) {
	if key[0] != tableDue {
		b.Batch.Set(key, value)
	} else if entry, _ := b.Get(key); entry == nil {
		b.Batch.Set(key, nil)
	}
}

func (b batchWithoutSizes) Scan(from, to []byte) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		for p, err := range b.Batch.Scan(from, to) {
			if err == nil && p.Key[0] == tableDue {
				p.Value = nil
			}
			if !yield(p, err) {
				return
			}
		}
	}
}

// rollBack starts the machine again as release 0.10.0. reopen upgrades it.
func (r *rig) rollBack() {
	r.Helper()
	m, err := Open(withoutSizes{r.store})
	if err != nil {
		r.Fatal(err)
	}
	r.Machine = m
}

// One log goes to three replicas, command by command. The first writes and uses sizes, and the second does
// neither. The third changes between the two at its restarts, on a Pebble whose keys collide and move.
func TestSizesInTheDueIndexChangeNoOutcome(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		options := store.PebbleOptions{FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 64 << 10, GenerationKeys: 2, SpareGenerations: 1}
		if hashes := rapid.SampledFrom([]uint64{0, 2, 5}).Draw(rt, "hashes"); hashes > 0 {
			options.Hash = func(key []byte) uint64 { return uint64(key[len(key)-1]) % hashes }
		}
		with, without, mixed := &rig{TB: t, store: store.NewMem()}, &rig{TB: t, store: store.NewMem()}, &rig{TB: t, store: store.NewMem()}
		defer func() { mixed.store.Close() }()
		with.reopen()
		without.rollBack()
		restart := func() {
			if err := mixed.store.Sync(); err != nil {
				rt.Fatal(err)
			}
			mixed.store.Close()
			p, err := store.OpenPebble("db", options)
			if err != nil {
				rt.Fatal(err)
			}
			mixed.store = p
			if mixed.reopen(); rapid.IntRange(0, 2).Draw(rt, "release") == 0 {
				mixed.rollBack()
			}
		}
		restart()

		var before map[Key][]byte
		for _, e := range drawHistory(rt).commandByCommand() {
			if rapid.IntRange(0, 15).Draw(rt, "restart") == 0 {
				restart()
			}
			want, err := without.Apply([]LogEntry{e.LogEntry})
			if err != nil {
				rt.Fatal(err)
			}
			for _, r := range []*rig{with, mixed} {
				got, err := r.Apply([]LogEntry{e.LogEntry})
				if err != nil {
					rt.Fatal(err)
				}
				if !bytes.Equal(encode(t, got.Outcomes[0][0]), encode(t, want.Outcomes[0][0])) || !reflect.DeepEqual(got.Changed, want.Changed) || r.hash() != without.hash() {
					rt.Fatalf("a %v gives %v, and without sizes %v; or the states differ", e.kind, got, want)
				}
			}
			mixed.checkStandalone()
			after := with.checkStandalone()
			for name := range after {
				if changedInPlace(before[name], after[name]) && !slices.Contains(changeInPlace, e.kind) {
					rt.Fatalf("a %v has changed %v, and kept its deadline", e.kind, name)
				}
			}
			before = after
		}
	})
}

// changeInPlace has every command that can change a standalone record without moving its deadline.
var changeInPlace = []Kind{Kind_ERASE, Kind_DELETE_RESOURCE}

// changedInPlace reports whether two encoded records differ, and have the same deadline.
func changedInPlace(before, after []byte) bool {
	var was, is Record
	return was.UnmarshalVT(before) == nil && is.UnmarshalVT(after) == nil && was.dueAt() == is.dueAt() && !bytes.Equal(before, after)
}

type entryOfOne struct {
	LogEntry
	kind Kind
}

// commandByCommand returns the history with an entry for each command. The last entries expire everything.
func (h *history) commandByCommand() (entries []entryOfOne) {
	add := func(term uint64, now int64, command []byte) {
		c, _ := CheckCommand(command)
		entries = append(entries, entryOfOne{LogEntry{Index: uint64(len(entries) + 1), Term: term, Data: EncodeEntry(now, [][]byte{command})}, c.Kind})
	}
	for _, e := range h.entries {
		now, commands, _ := decodeEntry(e.Data) // a configuration has no commands
		for _, command := range commands {
			add(e.Term, now, command)
		}
	}
	sweep, _ := expire(100).MarshalVT()
	add(h.model.term, h.model.now+doneTTL, sweep)
	add(h.model.term, h.model.now+2*doneTTL, sweep)
	return entries
}

// completedKeys has a way to each kind of completed record. Each ends with the key k under fence 1 or 2, due at 10,000.
var completedKeys = map[string]struct {
	commands   []*Command
	standalone bool
}{
	"created":             {[]*Command{create("A", "id", unique("email", "x"))}, true},
	"duplicate resource":  {[]*Command{create("Z", "other", key("z"), ttl(20_000), unique("email", "x")), create("A", "id", unique("email", "x"))}, true},
	"completed":           {[]*Command{claim("A"), complete(1, "done")}, true},
	"declined purchase":   {[]*Command{claim("A", sameAs("p", 5000, true)), completeWith("k", 1, 402)}, true},
	"declined with a JWT": {[]*Command{claim("A", withSubject), completeWith("k", 1, 402)}, true},
	"purchase":            {[]*Command{claim("A", sameAs("p", 5000, true)), complete(1, "done")}, false},
	"with a JWT":          {[]*Command{claim("A", withSubject), complete(1, "done")}, false},
	"refused duplicate":   {[]*Command{claim("Z", key("z"), leased(20_000), sameAs("p", 5000, true)), claim("A", sameAs("p", 5000, true))}, false},
	"cancelled":           {[]*Command{cancel("A")}, false},
}

func withSubject(c *Command) { c.Subject = subject("ann", false) }

// After a rollback, release 0.10.0 applies each command to each kind of record. Every lease and ttl is chosen
// to end at the record's deadline. Then the node is upgraded again, and sweeps.
func TestAnEntryStaysSafeWhateverAnOlderReleaseDoesToItsRecord(t *testing.T) {
	commands := func(fence uint64) []*Command {
		all := []*Command{
			claim("B", leased(9000)), claim("A", leased(9000)), claim("B", leased(9000), sameAs("p", 5000, true), allowing("z")),
			claim("B", leased(9000), withSubject), cancel("B", ttl(9000)), create("B", "id2", ttl(9000)), create("A", "id", ttl(9000)),
			renew(fence, 9000), complete(fence, "done"), complete(fence, "other"), release(fence), release(fence, mayHaveRun), fail(fence),
			note(fence, "busy"), resolve("B", fence, retrying), resolve("B", fence, responding("other")), forget("B", fence, forced),
			erase(fence), deleteResource("id"), read(), expire(9),
		}
		return append(all, goldenCommands()...) // one of each kind, so that a new kind is tried too
	}
	inPlace := map[Kind]bool{}
	for name, kind := range completedKeys {
		for i := range commands(0) {
			r, reference := newRig(t), newRig(t)
			reference.rollBack()
			both := func(at int64, c *Command) {
				if got, want := brief(r.at(at).do(c)), brief(reference.at(at).do(c)); got != want || r.hash() != reference.hash() {
					t.Fatalf("%s, command %d: a %v gives %s, and without sizes %s; or the states differ", name, i, c.Kind, got, want)
				}
			}
			both(0, &Command{Kind: Kind_FEATURE_LEVEL, Level: UniqueLevel})
			for _, c := range kind.commands {
				both(0, c)
			}
			before := r.checkStandalone()[Key{"ns", "k"}]
			if (before != nil) != kind.standalone {
				t.Fatalf("%s: standalone is %t", name, before != nil)
			}
			r.rollBack()
			c := commands(r.lookup("k").Fence)[i]
			both(1000, c)
			if changedInPlace(before, r.checkStandalone()[Key{"ns", "k"}]) {
				inPlace[c.Kind] = true
			}
			both(1000, claim("C", leased(9000))) // if c has removed the record, a claim now ends at its deadline
			r.checkStandalone()
			r.reopen()
			both(10_000, expire(9))
			r.recount()
		}
	}
	if got := slices.Sorted(maps.Keys(inPlace)); !slices.Equal(got, changeInPlace) {
		t.Errorf("%v change a standalone record and keep its deadline; standalone.go names %v", got, changeInPlace)
	}
}

// countedReads counts the reads of records, in batches and outside them.
type countedReads struct {
	Store
	reads int
}

type countedBatch struct {
	Batch
	of *countedReads
}

func (s *countedReads) count(key []byte) {
	if key[0] == tableRecord {
		s.reads++
	}
}

func (s *countedReads) Batch() Batch                   { return countedBatch{s.Store.Batch(), s} }
func (s *countedReads) Get(key []byte) ([]byte, error) { s.count(key); return s.Store.Get(key) }
func (b countedBatch) Get(key []byte) ([]byte, error)  { b.of.count(key); return b.Batch.Get(key) }

func TestOnlyRecordsThatAreNotStandaloneAreReadWhenTheyAreDue(t *testing.T) {
	r := newRig(t)
	disk := &countedReads{Store: r.store}
	r.store = disk
	for i := range 12 { // the due index has them in this order
		if r.reopen(); i%3 == 1 {
			r.rollBack()
		}
		r.at(int64(i)).do(create("A", fmt.Sprint("id", i), key(fmt.Sprint("k", i))))
	}
	r.reopen()
	r.at(20_000).do(&Command{Kind: Kind_READ})
	for _, test := range []struct {
		name string
		call func()
		want int
	}{
		{"a sample of every third read", func() { _, _ = r.SampleDue(r.now, 3, func(uint32) bool { return true }) }, 2},
		{"the list of blocked keys", func() { _, _ = r.Blocked(Key{}, 10) }, 4},
		{"the sweep", func() { r.do(expire(12)) }, 4},
	} {
		disk.reads = 0
		if test.call(); disk.reads != test.want {
			t.Errorf("%s reads %d records, want %d", test.name, disk.reads, test.want)
		}
	}
	if r.recount(); r.Meta().Completed != 0 {
		t.Errorf("%d records are left", r.Meta().Completed)
	}
}

func TestTheSizeInTheDueIndexFollowsItsRecord(t *testing.T) {
	r := newRig(t)
	for _, c := range []*Command{{Kind: Kind_FEATURE_LEVEL, Level: UniqueLevel}, create("A", "id"), deleteResource("id"), erase(1)} {
		r.do(c)
		record, _ := r.store.Get(claimedKey)
		entry, _ := r.store.Get(dueAt(start+10_000, "k"))
		if size, _ := standaloneSize(entry); size != len(record) {
			t.Errorf("after a %v the entry says %d bytes, and the record has %d", c.Kind, size, len(record))
		}
		if c.Kind == Kind_CREATE {
			golden(t, "stored-due-standalone-value", entry)
		}
	}
}
