package fsm

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/fsm/store"
)

// stores returns a create of FollowLevel, whose request and key have this name.
func stores(name string, changes ...change) *Command {
	return command(Kind_CREATE, name, append([]change{key(name), func(c *Command) {
		c.Surface, c.Ttl, c.NotAfter, c.Resource = Surface_SURFACE_CREATE, 10_000, start+5000, NewResource([]byte(`"`+name+`"`))
	}}, changes...))
}

func replacing(id string) change { return func(c *Command) { c.Replaces = id } }
func lasting(ms int64) change    { return func(c *Command) { c.ExpiresIn = ms } }
func erasing(c *Command)         { c.Erase = true }

// idOf applies a create, which must store a resource.
func (r *rig) idOf(c *Command) string {
	r.Helper()
	o := r.do(c)
	if o.Code != Code_CREATED || o.Record.ResourceId == "" {
		r.Fatalf("%s gets %s", c.Key, brief(o))
	}
	return o.Record.ResourceId
}

func (r *rig) wantsListed(want ...string) {
	r.Helper()
	listed, _, err := r.Resources("ns", "", 1000)
	var got []string
	for _, l := range listed {
		got = append(got, l.ID)
	}
	if err != nil || !slices.Equal(got, want) {
		r.Errorf("the list is %v, want %v (%v)", got, want, err)
	}
}

func TestIDsAscendWithinOneMillisecond(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	var creates []*Command
	for i := range 5000 { // more than the count holds
		creates = append(creates, stores(fmt.Sprint(99999-i)))
	}
	last := ""
	for _, o := range r.apply(creates...) {
		id := o.Record.ResourceId
		if id <= last || len(id) != 36 || id[14] != '7' || !strings.Contains("89ab", id[19:20]) || !r.Meta().HasPassed(id) {
			t.Fatalf("%s follows %s", id, last)
		}
		last = id
	}
	if later := IDAt(r.now+60_000, [6]byte{}); r.Meta().HasPassed(later) {
		t.Errorf("%s counts as passed", later)
	}
}

func TestIDsAreAboveAnOlderOneFromTheFuture(t *testing.T) {
	r, future := newRigAt(t, UniqueLevel), IDAt(start+3_600_000, [6]byte{255})
	r.apply(create("A", future), create("B", IDAt(start, [6]byte{}), namespace("zz")))
	latest, err := r.LatestIDTime()
	r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: FollowLevel, LatestIdTime: latest})
	lost := r.idOf(stores("new"))
	if err != nil || lost <= future {
		t.Errorf("%s follows %s (%v)", lost, future, err)
	}
	r.expect(create("C", "own", key("other")), Code_OUTDATED)
}

func TestIDsOfARestoredClusterAreAboveTheLostOnes(t *testing.T) {
	for _, ahead := range []int64{0, 3_600_000} {
		lost := ""
		for restores := range int64(3) { // each of the same backup
			r := newRig(t)
			r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: FollowLevel, LatestIdTime: start + ahead})
			if r.at(500 * restores); restores > 0 {
				if err := r.Reseat(); err != nil {
					t.Fatal(err)
				}
				r.do(bindCommand())
			}
			if passed, id := r.Meta().HasPassed(lost), r.idOf(stores("a")); lost != "" && !passed || id <= lost {
				t.Errorf("%d ms ahead: %s follows %s, which is a cursor: %t", ahead, id, lost, passed)
			}
			lost = r.idOf(stores("z"))
		}
	}
}

func TestASalvageShiftsNoID(t *testing.T) {
	r, cluster := newRigAt(t, FollowLevel), newRigAt(t, FollowLevel)
	first, duplicate := stores("first", unique("f", "1")), stores("duplicate", unique("f", "1"))
	old := r.idOf(first)
	cluster.apply(first, duplicate)
	acknowledged := cluster.idOf(stores("next"))
	loss := r.salvaged(inTables(tableResource), duplicate, stores("next"), stores("replace", replacing(old))) // now the duplicate is stored
	if got := r.lookup("next").ResourceId; got != acknowledged {
		t.Errorf("the id is %s, and was %s", got, acknowledged)
	}
	if want := []Key{{"ns", "first"}, {"ns", "replace"}}; !slices.Equal(loss.Keys, want) || loss.Resources != 1 {
		t.Errorf("the loss is %+v, want the keys %v", loss, want)
	}
}

func TestASalvageBlocksAReplaceInABatch(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	old := r.idOf(stores("first"))
	loss := r.salvaged(inTables(tableResource), batchOf(stores("next"), stores("replace", replacing(old))))
	if want := []Key{{"ns", "first"}, {"ns", "replace"}}; !slices.Equal(loss.Keys, want) {
		t.Errorf("the loss is %+v, want the keys %v", loss, want)
	}
}

func TestASalvageRevivesNoResource(t *testing.T) {
	for name, lost := range map[string]func(Pair) bool{
		"ends":      func(p Pair) bool { _, isEnd := splitEndKey(p.Key); return p.Key[0] == tableResource && isEnd },
		"due index": inTables(tableDue, tableUnique),
	} {
		t.Run(name, func(t *testing.T) {
			r := newRigAt(t, FollowLevel)
			r.do(deleteResource(r.idOf(stores("deleted"))))
			hold, kept := r.idOf(stores("hold", lasting(2000))), r.idOf(stores("kept"))
			if loss := r.salvaged(lost); loss.Resources != 0 || len(loss.Keys) > 0 {
				t.Errorf("the loss is %+v", loss)
			}
			r.wantsListed(hold, kept)
			r.at(2000).expect(expire(10), Code_OK)
			r.wantsListed(kept)
			if r.at(20_000).expect(expire(10), Code_OK); r.tables() != "mo" {
				t.Errorf("the tables %q have keys", r.tables())
			}
		})
	}
}

func TestASalvageSaysIfItMayReviveAResource(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	r.do(deleteResource(r.idOf(stores("deleted"))))
	for lost, want := range map[string]bool{"d": false, "o": false, "do": true} {
		s, err := NewSalvage(store.NewMem(), func(yield func(Pair, error) bool) {
			for p, err := range r.store.Scan(nil, nil) {
				if _, isEnd := splitEndKey(p.Key); strings.Contains(lost, string(p.Key[:1])) && (isEnd || p.Key[0] == tableDue) {
					p, err = Pair{}, &store.Gap{From: p.Key, To: endKey(p.Key)}
				}
				if !yield(p, err) {
					return
				}
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		if loss, err := s.Finish(); err != nil || loss.Revives != want {
			t.Errorf("with %q lost, the loss is %+v, %v", lost, loss, err)
		}
	}
}

func TestAnEraseWithoutARowNeedsAnIDOfItsNamespace(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	id := r.idOf(stores("a", lasting(1000)))
	r.at(20_000).apply(expire(10), expire(10))
	r.expect(deleteResource(id, erasing), Code_OK)
	r.expect(deleteResource(id, erasing, namespace("other")), Code_NOT_FOUND)
	r.expect(deleteResource(id[:35]+"f", erasing), Code_NOT_FOUND)
	r.expect(deleteResource(formatID("ns", uint64(start)<<countBits, [6]byte{}), erasing), Code_NOT_FOUND) // from before the level
	if resource, err := r.Resource("ns", r.idOf(stores("b", lasting(1000), notAfter(30_000)))+"\x00"); resource != nil || err != nil {
		t.Errorf("the key of an End is read as %v, %v", resource, err)
	}
}

func TestASweepDuringAReadIsNoDamage(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	r.do(deleteResource(r.idOf(stores("k"))))
	r.store = &interrupted{r.store, func() { r.at(20_000).do(expire(10)) }}
	r.reopen()
	if rec, err := r.Lookup("ns", "k"); rec != nil || err != nil {
		t.Errorf("got %v, %v", rec, err)
	}
}

func TestADeleteDoesNotWriteTheBodyAgain(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	id := r.idOf(stores("k", func(c *Command) { c.Resource = &Resource{Body: make([]byte, 1<<20), Size: 1 << 20} }))
	batches := &measured{Store: r.store}
	r.store = batches
	r.reopen()
	if r.expect(deleteResource(id), Code_OK); batches.most > 1000 {
		t.Errorf("it writes %d bytes", batches.most)
	}
}

func TestAForgottenKeyTakesTheRowOfItsEndedResourceAlong(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	r.do(deleteResource(r.idOf(stores("k"))))
	if r.expect(forget("F", 1), Code_OK); strings.Contains(r.tables(), "o") {
		t.Errorf("the tables %q have keys", r.tables())
	}
}

func TestASweepOfLargeResourcesEndsEarly(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	for i := range 20 {
		r.do(stores(fmt.Sprint(i), lasting(1000), func(c *Command) { c.Resource = NewResource(make([]byte, 1<<20)) }))
	}
	for _, want := range []uint32{16, 4, 0} {
		if o := r.at(1000).expect(expire(250), Code_OK); o.ExpiredResources != want {
			t.Errorf("it finds %d expired resources, want %d", o.ExpiredResources, want)
		}
	}
}

// scanned is a store that counts the pairs of its scans.
type scanned struct {
	Store
	pairs int
}

func (s *scanned) Scan(from, to []byte) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		s.Store.Scan(from, to)(func(p Pair, err error) bool { s.pairs++; return yield(p, err) })
	}
}

// A worker lists the first page, and deletes what it has processed. It never gets rid of the first resource.
func TestAListDoesNotReadEndedResourcesAgainAndAgain(t *testing.T) {
	r := newRigAt(t, FollowLevel)
	scans := &scanned{Store: r.store}
	r.store = scans
	r.reopen()
	first, other := r.idOf(stores("first")), r.idOf(stores("deleted", namespace("other")))
	r.do(deleteResource(other, namespace("other")))
	for i := range 1000 {
		id := r.idOf(stores(fmt.Sprint(i)))
		scans.pairs = 0
		if r.wantsListed(first, id); scans.pairs > 2*minRunCost+10 {
			t.Fatalf("list %d reads %d pairs", i, scans.pairs)
		}
		r.do(deleteResource(id))
		if all, _, err := r.AllResources(Key{}, 10); len(all) != 1 { // its runs must not reach into the next namespace
			t.Fatalf("all resources are %v, %v", all, err)
		}
	}
}

func TestFieldsBecomeExpressionsOnlyWithTheLevel(t *testing.T) {
	r := newRigAt(t, UniqueLevel)
	r.apply(&Command{Kind: Kind_ADD_UNIQUE, UniqueFields: []string{"a+b"}}, &Command{Kind: Kind_ADD_UNIQUE, UniqueFields: []string{"c+d"}})
	r.expect(create("A", "id1", func(c *Command) { c.UniqueVersion = 2 }), Code_CREATED)
	r.expect(&Command{Kind: Kind_ADD_UNIQUE, UniqueFields: []string{"e+f"}, Expressions: []string{"e+f"}}, Code_REFUSED)
	for _, name := range []string{"a+b", "c+d"} {
		r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: FollowLevel, Expressions: []string{name}})
	}
	ab, cd := r.Meta().UniqueField("a+b"), r.Meta().UniqueField("c+d")
	if !ab.Expression || ab.State != UniqueState_CHECKING || cd.Expression || cd.State != UniqueState_COMPLETE_INDEX || r.Meta().UniqueVersion != 3 {
		t.Errorf("got %v", r.Meta())
	}
}

func TestGoldenFieldsOfFollowLevel(t *testing.T) {
	r := newRig(t)
	raise := &Command{Kind: Kind_FEATURE_LEVEL, Level: FollowLevel, UniqueFields: []string{"a+b"}, Expressions: []string{"a+b"}, LatestIdTime: start + 7}
	r.do(raise)
	current := func(c *Command) { c.UniqueVersion = r.Meta().UniqueVersion }
	old := r.idOf(stores("old", current))
	replace := stores("new", current, ttl(1000), lasting(60_000), replacing(old), unique("a+b", "1"), func(c *Command) { c.ReplacedUniques = c.Uniques })
	id := r.idOf(replace)
	golden(t, "command-follow-level", encode(t, raise))
	golden(t, "command-replace", encode(t, replace))
	for name, key := range map[string][]byte{
		"data-only": appendName(nil, tableResource, "ns", id), "end": endKey(appendName(nil, tableResource, "ns", old)),
		"record-of-data": appendName(nil, tableRecord, "ns", "new"), "remembered-create": appendDoneKey(nil, replace.RequestId),
	} {
		value, _ := r.store.Get(key)
		golden(t, "stored-"+name+"-value", value)
	}
	sum, response := r.hash(), r.lookup("new").Response
	golden(t, "hash-after-replace", sum[:])
	body, _ := response.Plain()
	for _, h := range response.Headers {
		body = fmt.Appendf(body, "\n%s: %s", h.Name, h.Value)
	}
	golden(t, "response-of-data", body)
}
