package fsm

import (
	"encoding/json"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/fsm/store"
)

// In these tests, the body of a resource is a list such as "a=1 a=2 b=1": values in the fields a and b.

func valuesOf(r *Resource, field string) (uniques []*Unique, _ error) {
	body, err := r.Plain()
	for _, pair := range slices.Compact(slices.Sorted(strings.FieldsSeq(string(body)))) {
		if name, value, _ := strings.Cut(pair, "="); name == field && value == "many" {
			return nil, ErrTooManyValues
		} else if name == field {
			uniques = append(uniques, &Unique{Field: field, Value: fmt.Appendf(nil, "%-32s", value)})
		}
	}
	return uniques, err
}

// prepared gives a create or a delete the values of body, for the fields that the cluster enforces now.
func (r *rig) prepared(c *Command, body string) *Command {
	c.UniqueVersion = r.Meta().UniqueVersion
	for _, f := range r.Meta().UniqueFields {
		if f.Enforced() {
			uniques, _ := valuesOf(&Resource{Body: []byte(body), Size: int64(len(body))}, f.Name)
			c.Uniques = append(c.Uniques, uniques...)
		}
	}
	return c
}

func (r *rig) createOf(id, body string, changes ...change) *Command {
	c := create(id, id, append(changes, key(id))...)
	c.Response = response(201, body)
	return r.prepared(c, body)
}

// stores creates a resource, and returns the status of the response.
func (r *rig) stores(id, body string) int32 {
	r.Helper()
	return r.expect(r.createOf(id, body), Code_CREATED).Record.GetResponse().GetStatus()
}

func addUnique(request, field string) *Command {
	return &Command{Kind: Kind_ADD_UNIQUE, RequestId: requestID(request), UniqueFields: []string{field}}
}

func removeUnique(request, field string) *Command {
	return &Command{Kind: Kind_REMOVE_UNIQUE, RequestId: requestID(request), UniqueFields: []string{field}}
}

func (r *rig) nextStep(field string, size int) *Command {
	r.Helper()
	c, err := r.NextUniqueStep(field, StepReader{Size: size, TimeIsUp: func() bool { return false }, ValuesOf: valuesOf})
	if err != nil {
		r.Fatal(err)
	}
	return c
}

// finish applies the remaining steps of a field, and returns how many there were.
func (r *rig) finish(field string, size int) (steps int) {
	r.Helper()
	for c := r.nextStep(field, size); c != nil; c = r.nextStep(field, size) {
		if steps++; r.do(c).Code != Code_OK || steps > 1000 {
			r.Fatalf("step %d of %s has failed", steps, field)
		}
	}
	return steps
}

// checkIndex compares the index with what follows from the resources. A complete field has exactly their values.
// A field in a build has no others, and one that is not listed has none.
func (r *rig) checkIndex(fields ...string) {
	r.Helper()
	want, got, owned, extras := map[string]bool{}, map[string]bool{}, map[string]bool{}, map[string]int64{}
	for p, err := range r.store.Scan(nil, nil) {
		if err != nil {
			r.Fatal(err)
		}
		switch name := splitName(p.Key); p.Key[0] {
		case tableResource:
			resource, _ := openAs[Resource](p)
			for _, field := range fields {
				uniques, _ := valuesOf(resource, field)
				for _, u := range uniques {
					want[string(extraKey(name.Namespace, u, name.Key))] = true
				}
			}
		case tableExtra:
			got[string(p.Key)] = true
			extras[name.Namespace]++ // the first name in this table is the field
		case tableUnique:
			field, value, _ := strings.Cut(name.Key, "\x00")
			owner, _ := storedOwner(r.store, p.Key)
			u := &Unique{Field: field, Value: []byte(value)}
			if got[string(extraKey(name.Namespace, u, owner))] && r.Meta().UniqueField(field).Enforced() {
				r.Errorf("%s is both the owner and a duplicate of %q", owner, p.Key)
			}
			got[string(extraKey(name.Namespace, u, owner))], owned[string(extraKey(name.Namespace, u, ""))] = true, true
		}
	}
	for entry := range got {
		namespace, u, _, _ := splitExtraKey([]byte(entry))
		if f := r.Meta().UniqueField(u.Field); f == nil || f.Enforced() && (!want[entry] || !owned[string(extraKey(namespace, u, ""))]) {
			r.Errorf("the index has %q, in the state %v", entry, f.GetState())
		}
	}
	for entry := range want {
		if _, u, _, _ := splitExtraKey([]byte(entry)); !got[entry] && r.Meta().UniqueField(u.Field).GetState() == UniqueState_COMPLETE_INDEX {
			r.Errorf("the complete index lacks %q", entry)
		}
	}
	for _, f := range r.Meta().UniqueFields {
		if f.Enforced() && f.Duplicates != extras[f.Name] {
			r.Errorf("%s counts %d duplicates, and has %d", f.Name, f.Duplicates, extras[f.Name])
		}
	}
}

// Commands are prepared at one time, and arrive later, in any order, and perhaps twice.
func TestACompleteFieldCoversEveryResource(t *testing.T) {
	fields, completed := []string{"a", "ab"}, 0
	for seed := range uint64(40) {
		r, random := newRigAt(t, UniqueLevel), rand.New(rand.NewPCG(seed, 0))
		var onTheWay []*Command
		for i := range 300 {
			id, field, ns := fmt.Sprintf("r%d-%d", random.IntN(100), i), fields[random.IntN(2)], namespace([]string{"ns", "ns2"}[random.IntN(2)])
			var c *Command
			switch n := random.IntN(100); {
			case n < 35:
				c = r.createOf(id, fmt.Sprintf("a=%d a=%d ab=%d", random.IntN(25), random.IntN(25), random.IntN(12)), ns, ttl(maxTTL))
			case n < 50:
				if all, _, _ := r.AllResources(Key{}, 1000); len(all) > 0 {
					l := all[random.IntN(len(all))]
					body, _ := l.Resource.Plain()
					c = r.prepared(deleteResource(l.ID, namespace(l.Namespace)), string(body))
				}
			case n < 55:
				c = addUnique(id, field)
			case n < 57:
				c = removeUnique(id, field)
			case n < 58:
				r.salvaged(func(p Pair) bool { return p.Key[0] == tableUnique && random.IntN(2) == 0 })
				onTheWay = nil // the result is a new cluster
			default:
				c = r.nextStep(field, 1+random.IntN(8))
			}
			if c != nil {
				onTheWay = append(onTheWay, c)
			}
			for len(onTheWay) > 0 && random.IntN(3) > 0 {
				next := random.IntN(len(onTheWay))
				r.now += int64(random.IntN(2))
				r.appliesWithoutDuplicate(onTheWay[next])
				if random.IntN(5) > 0 {
					onTheWay = slices.Delete(onTheWay, next, next+1)
				}
			}
			if r.checkIndex(fields...); t.Failed() {
				t.Fatalf("seed %d, round %d", seed, i)
			}
			if f := r.Meta().UniqueField(field); f.GetState() == UniqueState_COMPLETE_INDEX && f.Duplicates > 0 {
				completed++
			}
		}
		r.recount()
	}
	if completed < 250 {
		t.Errorf("only %d rounds had a complete field with duplicates", completed)
	}
}

// appliesWithoutDuplicate applies c, and fails if it adds a duplicate to a complete field.
func (r *rig) appliesWithoutDuplicate(c *Command) {
	r.Helper()
	before := r.Meta()
	r.do(c)
	for _, f := range before.UniqueFields {
		if f.State == UniqueState_COMPLETE_INDEX && r.Meta().UniqueField(f.Name).GetDuplicates() > f.Duplicates {
			r.Errorf("%v has added a duplicate to %s", c.Kind, f.Name)
		}
	}
}

func TestAValueIsTakenUntilItsLastOwnerIsDeleted(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	for _, id := range []string{"r1", "r2", "r3"} {
		r.stores(id, "a=1")
	}
	r.do(addUnique("add", "a"))
	r.finish("a", 2)
	first, more, _ := r.Duplicates("a", nil, 1)
	second, last, _ := r.Duplicates("a", first[0].Cursor, 1)
	if got := fmt.Sprint(first[0].ID, first[0].Of, more, second[0].ID, second[0].Of, last); got != "r2r1truer3r1false" {
		t.Errorf("the pages are %s", got)
	}
	for _, id := range []string{"r1", "r3", "r2"} {
		if got := r.stores("before-"+id, "a=1"); got != 409 {
			t.Errorf("before %s is deleted, its value gets %d", id, got)
		}
		r.expect(r.prepared(deleteResource(id), "a=1"), Code_OK)
		r.checkIndex("a")
	}
	if got := r.stores("r4", "a=1"); got != 201 {
		t.Errorf("the free value gets %d", got)
	}
}

func TestAResourceThatIsCreatedDuringABuildIsTheDuplicate(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	r.stores("r1", "a=1")
	r.do(addUnique("add", "a"))
	r.at(1).stores("r2", "a=1")
	r.finish("a", 10)
	if listed, _, _ := r.Duplicates("a", nil, 10); len(listed) != 1 || listed[0].ID != "r2" || listed[0].Of != "r1" {
		t.Errorf("the duplicates are %v", listed)
	}
	r.checkIndex("a")
}

func TestACommandForOtherUniqueFieldsIsOutdatedUnlessItIsARetry(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	r.stores("r1", "a=1")
	retry, fresh, deletion := r.createOf("r1", "a=1"), r.createOf("r2", "a=1"), r.prepared(deleteResource("r1"), "a=1")
	retry.RequestId = requestID("retry")
	r.do(addUnique("add", "a"))
	r.expect(retry, Code_REPLAY)
	r.expect(fresh, Code_OUTDATED)
	r.expect(deletion, Code_OUTDATED)
	if r.Meta().Resources != 1 || r.lookup("r2") != nil {
		t.Error("an outdated command has changed the state")
	}
}

func TestALateCopyOfAStepDoesNotSetTheBuildBack(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	for i := range 4 {
		r.stores(fmt.Sprint("r", i), fmt.Sprint("a=", i))
	}
	r.do(addUnique("add", "a"))
	first := r.nextStep("a", 1)
	r.expect(first, Code_OK)
	r.expect(r.nextStep("a", 1), Code_OK)
	r.expect(first, Code_OUTDATED)
	if steps, visited := r.finish("a", 1), r.Meta().UniqueField("a").Visited; steps != 2 || visited != 4 {
		t.Errorf("the rest took %d steps, and the build has visited %d resources", steps, visited)
	}
}

func TestALateCopyNeitherAddsNorRemovesAFieldAgain(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	r.expect(removeUnique("early", "a"), Code_NOT_FOUND)
	r.expect(addUnique("first", "a"), Code_OK)
	r.expect(removeUnique("remove", "a"), Code_OK)
	r.expect(addUnique("too soon", "a"), Code_REFUSED)
	r.finish("a", 10)
	if r.expect(addUnique("first", "a"), Code_OK); r.Meta().UniqueField("a") != nil {
		t.Error("the field is back")
	}
	r.expect(addUnique("second", "a"), Code_OK)
	if r.expect(removeUnique("remove", "a"), Code_OK); !r.Meta().UniqueField("a").Enforced() {
		t.Error("the field is removed again")
	}
}

func TestTheFlagsOfTheNodesAreInheritedAndChecked(t *testing.T) {
	r := newRigAt(t, DeleteLevel)
	r.expect(addUnique("early", "a"), Code_REFUSED)
	r.do(r.createOf("r1", "a=1", unique("a", "1")))
	r.stores("r2", "a=1") // at a node without the flag
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: UniqueLevel, UniqueFields: []string{"b", "a", "b"}})
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: UniqueLevel, UniqueFields: []string{"late"}})
	if got := r.Meta().UniqueFields; len(got) != 2 || got[0].Name != "a" || got[0].State != UniqueState_CHECKING {
		t.Fatalf("the fields are %v", got)
	}
	if got := r.stores("r3", "a=1"); got != 409 {
		t.Errorf("a duplicate gets %d before the first step", got)
	}
	if r.finish("a", 10); r.Meta().UniqueField("a").Duplicates != 1 {
		t.Errorf("the field is %v", r.Meta().UniqueField("a"))
	}
	r.checkIndex("a", "b")
}

func TestABuildPassesTheResourcesThatWereCreatedDuringIt(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	r.stores("old", "a=old")
	r.do(addUnique("add", "a"))
	for i := range 50 {
		r.at(1).stores(fmt.Sprint("new", i), fmt.Sprint("a=", i))
	}
	if steps := r.finish("a", 2); steps != 1 {
		t.Errorf("it took %d steps", steps)
	}
	r.checkIndex("a")
}

func TestABuildWaitsAtAResourceWithTooManyValues(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	for id, body := range map[string]string{"r1": "a=1", "r2": "a=many", "r3": "a=3"} {
		r.stores(id, body)
	}
	r.do(addUnique("add", "a"))
	r.finish("a", 10)
	if at, _ := r.Meta().UniqueField("a").StuckAt(); at != (Key{"ns", "r2"}) || r.Meta().UniqueField("a").State != UniqueState_BUILDING {
		t.Fatalf("the field is %v", r.Meta().UniqueField("a"))
	}
	for _, id := range []string{"r1", "r2"} {
		if r.expect(r.prepared(deleteResource(id), "a=1"), Code_OK); r.Meta().UniqueField("a").Stuck != (id == "r1") {
			t.Errorf("after the delete of %s, the field is %v", id, r.Meta().UniqueField("a"))
		}
	}
	if r.finish("a", 10); r.Meta().UniqueField("a").State != UniqueState_COMPLETE_INDEX || r.Meta().UniqueField("a").Stuck {
		t.Errorf("the field is %v", r.Meta().UniqueField("a"))
	}
	r.checkIndex("a")
}

func TestASalvageRestoresTheEntriesOfEnforcedFieldsOnly(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	r.apply(addUnique("add a", "a"), addUnique("add b", "b"))
	r.stores("r1", "a=1 b=1")
	r.do(removeUnique("remove", "b"))
	r.finish("b", 10)
	r.salvaged(inTables(tableUnique))
	if got, f := r.stores("r2", "a=1"), r.Meta().UniqueField("a"); got != 409 || f.State != UniqueState_CHECKING {
		t.Errorf("a duplicate gets %d, and the field is %v", got, f)
	}
	r.checkIndex("a", "b")
}

// The leader has chosen the range of each step. So the log has the same effect on the list of fields, whatever is lost.
func TestASalvageKeepsTheCreatesAfterAFieldWasAddedAgain(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	r.do(addUnique("add", "a"))
	for i := range 5 {
		r.stores(fmt.Sprint("r", i), fmt.Sprint("a=", i))
	}
	r.do(removeUnique("remove", "a"))
	damaged := &rig{TB: t, store: store.NewMem(), index: r.index, now: r.now}
	batch := damaged.store.Batch()
	for p := range r.store.Scan(nil, nil) {
		batch.Set(p.Key, p.Value)
	}
	if err := batch.Commit(); err != nil {
		t.Fatal(err)
	}
	var log []*Command
	logged := func(c *Command) { log = append(log, c); r.do(c) }
	for c := r.nextStep("a", 2); c != nil; c = r.nextStep("a", 2) {
		logged(c)
	}
	logged(addUnique("again", "a"))
	logged(r.createOf("last", "a=last"))
	if damaged.salvaged(inTables(tableUnique), log...); damaged.Meta().Resources != 6 {
		t.Errorf("%d resources are left", damaged.Meta().Resources)
	}
	damaged.finish("a", 10)
	damaged.checkIndex("a")
}

func TestTheResponseToADuplicateNamesItsFieldFromUniqueLevelOn(t *testing.T) {
	for level, want := range map[uint32]string{DeleteLevel: "", UniqueLevel: `a"\b`} {
		r := newRigAt(t, level)
		r.do(create("A", "id1", unique(`a"\b`, "x")))
		var got struct{ Field string }
		body := r.do(create("B", "id2", key("k2"), unique("free", "x"), unique(`a"\b`, "x"))).Record.Response.Body
		if err := json.Unmarshal(body, &got); err != nil || got.Field != want {
			t.Errorf("level %d: %s, %v", level, body, err)
		}
	}
}

func TestAnErasingDeleteLeavesOnlyTheStatus(t *testing.T) {
	erasing := func(request string) *Command {
		return deleteResource("id1", key("k"), func(c *Command) { c.Erase, c.RequestId = true, requestID(request) })
	}
	r := newRigAt(t, UniqueLevel)
	r.do(create("A", "id1", unique("email", "x")))
	r.expect(erasing("first"), Code_OK)
	r.expect(erasing("first"), Code_OK)
	r.expect(erasing("another"), Code_NOT_FOUND)
	if got := r.expect(create("B", "id2"), Code_REPLAY).Record.Response; !got.BodyDropped || got.Status != 201 || len(got.Digest)+len(got.Headers) > 0 {
		t.Errorf("the response is %v", got)
	}
	if strings.ContainsAny(r.tables(), "ou") {
		t.Errorf("the tables %q have keys", r.tables())
	}
	_, withdrawn, err := ReadWithdrawn(entry(t, r.now, deleteResource("id0"), erasing("first")))
	if err != nil || !slices.Equal(withdrawn.Keys, []Key{{"ns", "k"}}) || len(withdrawn.Tokens) > 0 {
		t.Errorf("the entry withdraws %v: %v", withdrawn, err)
	}
}

// tombstoneCounter counts the deleted keys in the range of each scan of a batch. Pebble reads those until a compaction.
type tombstoneCounter struct {
	store.Batch
	deleted []string
	passed  int
}

func (b *tombstoneCounter) Delete(key []byte) {
	b.deleted = append(b.deleted, string(key))
	b.Batch.Delete(key)
}

func (b *tombstoneCounter) Scan(from, to []byte) iter.Seq2[Pair, error] {
	for _, key := range b.deleted {
		if string(from) <= key && key < string(to) {
			b.passed++
		}
	}
	return b.Batch.Scan(from, to)
}

func TestTheSearchForAnHeirPassesNoFormerOwner(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	for i := 100; i < 200; i++ {
		r.stores(fmt.Sprint("r", i), "a=1")
	}
	r.do(addUnique("add", "a"))
	r.finish("a", 1000)
	batch := &tombstoneCounter{Batch: r.store.Batch()}
	tx, value := &transaction{batch: batch, meta: r.Meta(), scratch: new(scratch)}, r.createOf("", "a=1").Uniques[0]
	for i := 100; i < 199; i++ {
		if err := tx.unindex("ns", value, fmt.Sprint("r", i)); err != nil {
			t.Fatal(err)
		}
	}
	if owner, _ := tx.view().ownerOf("ns", value, ""); owner != "r199" || batch.passed > 0 {
		t.Errorf("the owner is %q, and the scans have passed %d tombstones", owner, batch.passed)
	}
}
