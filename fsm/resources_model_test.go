package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/onced/onced/fsm/store"
)

// market drives a machine with commands about resources, beside a model that has neither index nor sweep.
// The field f is unique from the start. The field g is built, and perhaps removed, on the way.
type market struct {
	*rig
	log       []LogEntry
	sent      []*Command
	resources []*item          // in the order of their commits
	keys      map[string]*sale // the last create of each key
	sales     map[string]*sale // by request id
}

type item struct {
	id, data string
	values   map[string]string // by field
	indexed  map[string]bool   // the fields whose index has it
	ends     int64
	erased   bool
	copied   bool // it was deleted below FollowLevel
	ordered  bool // the machine chose its id
}

// sale is a create that has run.
type sale struct {
	request, fingerprint string
	expires              int64
	item                 *item // nil after a 409
}

const never = maxTime

func valueOf(field, value string) *Unique {
	return &Unique{Field: field, Value: fmt.Appendf(nil, "%-32s", value)}
}

func (s *market) commit(c *Command) *Outcome {
	o := s.do(c)
	s.log = append(s.log, LogEntry{Index: s.index, Term: 1, Data: entry(s.TB, s.now, c)})
	return o
}

func (s *market) existing() []*item {
	return slices.DeleteFunc(slices.Clone(s.resources), func(x *item) bool { return x.ends <= s.now })
}

func (s *market) find(id string) *item {
	if i := slices.IndexFunc(s.resources, func(x *item) bool { return x.id == id }); i >= 0 {
		return s.resources[i]
	}
	return nil
}

func (s *market) drawID(t *rapid.T) string {
	ids := []string{"none"}
	for _, x := range s.resources[max(len(s.resources)-6, 0):] {
		ids = append(ids, x.id)
	}
	return rapid.SampledFrom(ids).Draw(t, "id")
}

// built returns the values of a resource that its deleter sends.
func (s *market) built(id string) []*Unique {
	if x := s.find(id); x != nil && s.Meta().UniqueField("g").Enforced() {
		return []*Unique{valueOf("g", x.values["g"])}
	}
	return nil
}

func (s *market) create(t *rapid.T) {
	n := fmt.Sprint(len(s.sent))
	values := rapid.SampledFrom([]string{"1", "2", "3"})
	f, g := rapid.SampledFrom([]string{"1", "2", "own" + n, "own" + n}).Draw(t, "f"), values.Draw(t, "g")
	c := &Command{
		Kind: Kind_CREATE, Surface: Surface_SURFACE_CREATE, Namespace: "ns", RequestId: requestID(n), UniqueVersion: s.Meta().UniqueVersion,
		Key: rapid.SampledFrom([]string{"a", "b", "k" + n, "k" + n}).Draw(t, "key"), Fingerprint: []byte(f + " " + g),
		Ttl: rapid.SampledFrom([]int64{1000, 3000}).Draw(t, "ttl"), NotAfter: s.now + 2000, Uniques: []*Unique{valueOf("f", f)},
	}
	if s.Meta().UniqueField("g").Enforced() {
		c.Uniques = append(c.Uniques, valueOf("g", g))
	}
	if s.Meta().FeatureLevel < FollowLevel {
		c.ResourceId = IDAt(s.now+rapid.SampledFrom([]int64{0, 0, 90_000}).Draw(t, "skew"), [6]byte(c.RequestId))
		c.Response, c.Ttl = NewCreatedResponse(c.ResourceId, c.Fingerprint), 3000 // TestCreate has the copies that outlast such a record
	} else {
		c.Resource, c.ExpiresIn = NewResource(c.Fingerprint), rapid.SampledFrom([]int64{0, 1000, 4000}).Draw(t, "expires in")
		if rapid.IntRange(0, 2).Draw(t, "replace") == 0 {
			c.Replaces = s.drawID(t)
			c.ReplacedUniques = s.built(c.Replaces)
		}
	}
	if s.sent = append(s.sent, c); rapid.IntRange(0, 7).Draw(t, "lost") > 0 {
		s.sendCreate(t, c)
	}
}

func (s *market) sendCreate(t *rapid.T, c *Command) {
	meta, o := s.Meta(), s.commit(c)
	request, standing := string(c.RequestId), s.keys[c.Key]
	want, status := Code_CREATED, int32(0)
	switch {
	case s.now > c.NotAfter:
		want = Code_TOO_LATE
	case standing != nil && standing.expires > s.now && standing.fingerprint != string(c.Fingerprint):
		want = Code_KEY_REUSED
	case standing != nil && standing.expires > s.now && standing.request != request:
		want = Code_REPLAY
	case s.sales[request] != nil: // a copy, which must store nothing
		if x := s.sales[request].item; x != nil && o.Record.GetResourceId() != x.id && o.Record.GetResourceId() != "" {
			t.Fatalf("a copy of the create of %s gets %v", x.id, o)
		}
	case c.UniqueVersion != meta.UniqueVersion, c.Resource == nil && meta.FeatureLevel >= FollowLevel:
		want = Code_OUTDATED
	default:
		status = s.sell(c, o.Record.GetResourceId())
	}
	if o.Code != want || status != 0 && o.Record.Response.Status != status {
		t.Fatalf("the create gets %v, want %v %d", o, want, status)
	}
}

// sell runs a fresh create in the model, and returns its status.
func (s *market) sell(c *Command, id string) int32 {
	made := &sale{request: string(c.RequestId), fingerprint: string(c.Fingerprint), expires: s.now + c.Ttl}
	s.keys[c.Key], s.sales[made.request] = made, made
	old := s.find(c.Replaces)
	if c.Replaces != "" && (old == nil || old.ends <= s.now) {
		return 409
	}
	f, g, _ := strings.Cut(made.fingerprint, " ")
	x := &item{id: id, data: made.fingerprint, values: map[string]string{"f": f, "g": g}, indexed: map[string]bool{}, ends: never, ordered: c.Resource != nil}
	for _, u := range c.Uniques {
		x.indexed[u.Field] = true
		if slices.ContainsFunc(s.holders(u.Field, x.values[u.Field]), func(other *item) bool { return other != old }) {
			return 409
		}
	}
	if old != nil {
		old.ends = s.now
	}
	if c.ExpiresIn != 0 {
		x.ends = s.now + c.ExpiresIn
	}
	made.item, s.resources = x, append(s.resources, x)
	return 201
}

func (s *market) holders(field, value string) []*item {
	return slices.DeleteFunc(s.existing(), func(x *item) bool { return !x.indexed[field] || x.values[field] != value })
}

func (s *market) resend(t *rapid.T) {
	if len(s.sent) == 0 {
		t.Skip()
	}
	s.sendCreate(t, rapid.SampledFrom(s.sent[max(len(s.sent)-4, 0):]).Draw(t, "create"))
}

func (s *market) delete(t *rapid.T) {
	id, erase := s.drawID(t), s.Meta().FeatureLevel >= FollowLevel && rapid.Bool().Draw(t, "erase")
	o := s.commit(&Command{Kind: Kind_DELETE_RESOURCE, Namespace: "ns", ResourceId: id, Erase: erase, Uniques: s.built(id), UniqueVersion: s.Meta().UniqueVersion})
	x, want := s.find(id), Code_OK
	if erase && (x == nil || x.copied) {
		want = Code_NOT_FOUND
	} else if x != nil {
		x.ends, x.erased, x.copied = min(x.ends, s.now), x.erased || erase, x.copied || s.Meta().FeatureLevel < FollowLevel
	}
	if o.Code != want {
		t.Fatalf("the delete gets %v, want %v", o, want)
	}
}

func (s *market) eraseKey(t *rapid.T) {
	name := rapid.SampledFrom([]string{"a", "b"}).Draw(t, "key")
	made := s.keys[name]
	if made == nil || made.expires <= s.now || made.item == nil || !made.item.ordered {
		t.Skip()
	}
	o := s.commit(erase(s.lookup(name).Fence, key(name)))
	if made.item.erased = made.item.ends <= s.now; made.item.erased != (o.Code == Code_OK) {
		t.Fatalf("the erase of the key of %+v gets %v", made.item, o)
	}
}

// step reads a step of g's build or removal, lets something else happen, and commits the step.
func (s *market) step(t *rapid.T) {
	c, err := s.NextUniqueStep("g", StepReader{
		Size: rapid.IntRange(1, 4).Draw(t, "size"), TimeIsUp: func() bool { return false },
		ValuesOf: func(r *Resource, field string) ([]*Unique, error) {
			return []*Unique{valueOf(field, s.find(r.Id).values[field])}, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	if c == nil {
		s.commit(&Command{Kind: Kind_ADD_UNIQUE, UniqueFields: []string{"g"}})
		return
	}
	rapid.SampledFrom([]func(*rapid.T){s.sweep, s.sweep, s.delete, s.create}).Draw(t, "meanwhile")(t)
	s.commit(c)
	for _, r := range c.Step.Resources {
		s.find(r.Id).indexed["g"] = true
	}
}

func (s *market) sweep(t *rapid.T) { s.commit(expire(uint32(rapid.IntRange(1, 9).Draw(t, "limit")))) }

func (s *market) pass(t *rapid.T) {
	s.now += rapid.SampledFrom([]int64{1, 500, 1000, 1000, 3000}).Draw(t, "ms")
	s.commit(&Command{Kind: Kind_READ})
}

func (s *market) raise(t *rapid.T) {
	latest, err := s.LatestIDTime()
	if err != nil {
		t.Fatal(err)
	}
	s.commit(&Command{Kind: Kind_FEATURE_LEVEL, Level: FollowLevel, LatestIdTime: latest})
}

// check compares all reads with the model.
func (s *market) check(t *rapid.T) {
	var want, got []string
	for _, x := range s.existing() {
		if x.ordered && len(want) > 0 && x.id <= slices.Max(want) {
			t.Fatalf("the id %s is not above %v", x.id, want)
		}
		want = append(want, x.id)
	}
	for after, more := "", true; more; {
		var page []ListedResource
		page, more, _ = s.Resources("ns", after, 3)
		for _, l := range page {
			if after = l.ID; cmp.Or(l.Resource.ExpiresAt, never) != s.find(l.ID).ends {
				t.Fatalf("%+v is listed with the end %d", s.find(l.ID), l.Resource.ExpiresAt)
			}
			got = append(got, l.ID)
		}
	}
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Fatalf("the list is %v, want %v", got, want)
	}
	for _, x := range s.resources {
		if r, err := s.Resource("ns", x.id); err != nil || (r != nil) != (x.ends > s.now) {
			t.Fatalf("%+v is read as %v, %v", x, r, err)
		}
		if r, _ := s.StoredResource("ns", x.id); r != nil && x.erased {
			t.Fatalf("%+v is stored", x)
		}
	}
	for name, made := range s.keys {
		if rec := s.lookup(name); (rec != nil) != (made.expires > s.now) {
			t.Fatalf("the key of %+v has %v", made, rec)
		} else if x := made.item; rec != nil && x != nil {
			body, _ := rec.Response.Plain()
			if x.erased && len(body) > 0 || !x.erased && !bytes.Equal(body, encodeResource(x.id, []byte(x.data))) {
				t.Fatalf("a retry of %+v gets %s", x, body)
			}
		}
	}
	s.checkIndex(t)
	if s.recount(); s.Failed() {
		t.FailNow()
	}
}

func (s *market) checkIndex(t *rapid.T) {
	for _, f := range s.Meta().UniqueFields {
		for _, x := range s.existing() {
			if f.State == UniqueState_COMPLETE_INDEX && !x.indexed[f.Name] {
				t.Fatalf("the complete field %s lacks %+v", f.Name, x)
			}
			holders := s.holders(f.Name, x.values[f.Name])
			candidates, err := s.Owners("ns", valueOf(f.Name, x.values[f.Name]))
			if err != nil || len(holders) > 0 && !slices.ContainsFunc(holders, func(h *item) bool { return slices.Contains(candidates, h.id) }) {
				t.Fatalf("a search for %s of %+v finds %v, %v", f.Name, x, candidates, err)
			}
		}
	}
}

func TestResourcesAgreeWithTheModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		s := &market{rig: newUnboundRig(t), keys: map[string]*sale{}, sales: map[string]*sale{}}
		s.commit(&Command{Kind: Kind_FEATURE_LEVEL, Level: UniqueLevel, UniqueFields: []string{"f"}})
		s.commit(bindCommand())
		for range rapid.IntRange(0, 4).Draw(rt, "older resources") {
			rapid.SampledFrom([]func(*rapid.T){s.create, s.create, s.delete, s.step}).Draw(rt, "action")(rt)
		}
		s.raise(rt)
		rt.Repeat(map[string]func(*rapid.T){
			"create": s.create, "create more": s.create, "create again": s.create, "resend": s.resend, "delete": s.delete, "erase a key": s.eraseKey,
			"step": s.step, "sweep": s.sweep, "pass": s.pass, "": s.check,
			"remove g": func(rt *rapid.T) {
				if rapid.IntRange(0, 5).Draw(rt, "really") == 0 {
					s.commit(&Command{Kind: Kind_REMOVE_UNIQUE, UniqueFields: []string{"g"}})
					for _, x := range s.resources {
						delete(x.indexed, "g")
					}
				}
			},
		})

		replica, err := Open(store.NewMem())
		if err == nil {
			_, err = replica.Apply(s.log)
		}
		if sum, _ := replica.Hash(); err != nil || sum != s.hash() {
			rt.Fatalf("a replica that applies the log in one batch differs: %v", err)
		}

		onDisk, err := store.OpenPebble("db", store.PebbleOptions{FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 256 << 10, GenerationKeys: 2, SpareGenerations: 3})
		if err != nil {
			rt.Fatal(err)
		}
		defer onDisk.Close()
		replica, err = Open(onDisk)
		for entries := range slices.Chunk(s.log, rapid.IntRange(1, 3).Draw(rt, "entries of a batch")) {
			if err == nil {
				_, err = replica.Apply(entries)
			}
		}
		if sum, _ := replica.Hash(); err != nil || sum != s.hash() {
			rt.Fatalf("a replica with generations differs: %v", err)
		}

		// Once all has ended, nothing is left but the ends of older ids.
		for g := s.Meta().UniqueField("g"); g != nil && !g.Enforced(); g = s.Meta().UniqueField("g") {
			c, _ := s.NextUniqueStep("g", StepReader{Size: 100})
			s.do(c)
		}
		want := "m"
		for _, x := range s.resources {
			if x.ends == never {
				s.do(&Command{Kind: Kind_DELETE_RESOURCE, Namespace: "ns", ResourceId: x.id, Uniques: s.built(x.id), UniqueVersion: s.Meta().UniqueVersion})
			}
			if !x.copied && !x.ordered {
				want += "o"
			}
		}
		s.now += 10_000
		if s.apply(expire(1000), expire(1000)); s.tables() != want || s.Meta().Resources != 0 || s.Meta().UniqueField("g").GetDuplicates() != 0 {
			rt.Fatalf("the tables %q have keys, want %q: %v", s.tables(), want, s.Meta())
		}
	})
}
