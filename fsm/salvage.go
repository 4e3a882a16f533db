package fsm

import (
	"bytes"
	"errors"
	"iter"
	"maps"
	"slices"

	"github.com/onced/onced/fsm/store"
)

// Salvage builds a consistent state from the readable part of a damaged one, for a cluster that has no
// intact copy left.
//
// A lost record must not look like a key that never ran. The due index (expire.go) names every record, and
// is stored in other files. So a key that it names, and whose record is lost, gets a stand-in that is
// blocked: every request with that key gets OUTCOME_UNKNOWN, until an operator resolves it or it expires.
// The lost record's entries in tableSubject and tablePurchase stay for good, so that they lead to the stand-in.
//
//	due index   k1, k2, k3
//	readable    k1, k3        Loss.Keys is k2, which is blocked
type Salvage struct {
	machine    *Machine
	loss       Loss
	lost       map[Key]bool // the keys that have got a stand-in
	refused    map[Key]bool // the keys whose response in the log was refused (see Apply)
	unreplaced []Key        // the keys whose replace in the log was refused
	gaps       []IDRange    // where the last pass could not read resources
	dueGap     bool         // a part of the due index could not be read
}

// Loss is what a Salvage could not read.
type Loss struct {
	Keys      []Key // they are blocked
	Unnamed   int64 // how many more keys are lost with their names: a retry runs again
	Resources int64
	// ResourceIDs are the lost resources that a readable record names. If they are fewer than Resources, the
	// others are in ResourceRanges.
	ResourceIDs    []Key
	ResourceRanges []IDRange
	// Revives says that an End may be lost together with its entry in the due index, which is its only other trace. A resource
	// that had ended would then exist again, and Resources would be too low.
	Revives bool
}

// IDRange is the resources from First to Last, in the order of namespace and id. A zero Key is no bound.
type IDRange struct{ First, Last Key }

// lostNote is the note of a stand-in, which operators see in the list of blocked keys.
const lostNote = "the record of this key was lost with a damaged store"

// isStandIn reports whether x replaces a lost record. The API and the fingerprint of its request are
// unknown, so every request counts as a retry. All other records have a Surface.
func (x *Record) isStandIn() bool { return x.Surface == Surface_SURFACE_NONE }

// ErrNoMeta ends a salvage. Without the Meta, nobody knows where the log continues, or how much is lost.
var ErrNoMeta = errors.New("the table file with the store's log index and counters cannot be read")

// NewSalvage fills the empty store into. It ranges over readable three times.
func NewSalvage(into Store, readable iter.Seq2[Pair, error]) (*Salvage, error) {
	s := &Salvage{machine: &Machine{store: into}, lost: map[Key]bool{}, refused: map[Key]bool{}}
	t := &transaction{batch: into.Batch(), dueFrom: new([]byte{tableDue}), scratch: new(scratch)}
	defer func() { t.batch.Discard() }()

	// Copy all but the records, and the tables that saving a record fills.
	err := s.pass(t, readable, func(p Pair, value any) error {
		switch x := value.(type) {
		case *Meta:
			t.meta = x
			return nil
		case *Done:
			t.setDue(x.ExpiresAt, p.Key, nil)
		case nil, dueList, *Record: // nil: the due index, or the table of blocked keys or of duplicates
			return nil
		}
		t.batch.Set(p.Key, p.Value)
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case t.meta == nil:
		return nil, ErrNoMeta
	}
	records, resources := t.meta.Claimed+t.meta.Completed+t.meta.Unknown, t.meta.Resources
	t.meta.Claimed, t.meta.Completed, t.meta.Unknown, t.meta.Blocked, t.meta.Resources = 0, 0, 0, 0, 0

	// Save the records, and the ends that only the due index has.
	err = s.pass(t, readable, func(p Pair, value any) error {
		if at, target, ok := splitDueKey(p.Key); ok && p.Key[0] == tableDue && target[0] == tableResource {
			return t.recoverEnd(at, target)
		}
		rec, isRecord := value.(*Record)
		if !isRecord || store.IsSwept(p.Value, t.meta.SweptUntil) {
			return nil
		}
		name := splitName(p.Key)
		if rec.ResourceId != "" { // its response is stored with the resource
			if body, err := t.batch.Get(appendName(nil, tableResource, name.Namespace, rec.ResourceId)); body == nil {
				s.loss.ResourceIDs = append(s.loss.ResourceIDs, Key{name.Namespace, rec.ResourceId})
				return err
			}
		}
		if rec.Expired(t.meta.Time) { // its entry in tableSubject may be another record's by now
			rec.Subject = nil
		}
		return t.replace(name, rec)
	})
	if err != nil {
		return nil, err
	}

	// Index the resources, and block the keys that only the due index has.
	err = s.pass(t, readable, func(p Pair, value any) error {
		if resource, ok := value.(*Resource); ok {
			return t.recoverResource(p.Key, resource)
		}
		at, target, ok := splitDueKey(p.Key)
		named, _ := value.(dueList)
		if p.Key[0] == tableDue && ok && target[0] == tableRecord {
			named = dueList{{key: target}}
		}
		for _, r := range named {
			if err := s.blockIfLost(t, r.key, at); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	s.loss.Resources = max(resources-t.meta.Resources, 0)
	s.loss.Unnamed = records - (t.meta.Claimed + t.meta.Completed + t.meta.Unknown)
	s.loss.Revives = s.dueGap && len(s.gaps) > 0 && t.meta.Ends > 0
	if s.loss.Revives || int64(len(s.loss.ResourceIDs)) < s.loss.Resources {
		s.loss.ResourceRanges = s.gaps
	}
	if err := t.commit(); err != nil {
		return nil, err
	}
	return s, s.machine.load()
}

// blockIfLost gives a stand-in to the record with this key in the store, unless it was readable.
func (s *Salvage) blockIfLost(t *transaction, key []byte, due int64) error {
	if rec, err := t.batch.Get(key); rec != nil || err != nil {
		return err
	}
	s.lost[splitName(key)] = true
	return t.replace(splitName(key), standIn(t.meta, due))
}

// recoverEnd stores the End that an entry of the due index stands for, if it is lost. Otherwise a deleted resource would return.
func (t *transaction) recoverEnd(due int64, target []byte) error {
	key, retired := splitEndKey(target)
	if stored, err := t.batch.Get(endKey(key)); stored != nil || err != nil {
		return err
	}
	end := &End{At: due}
	if retired {
		end = &End{At: t.meta.Time, KeptUntil: due}
	}
	t.put(endKey(key), end)
	return nil
}

// recoverResource counts a readable resource, and writes its entries in the due index and in tableUnique, which may be lost.
func (t *transaction) recoverResource(key []byte, resource *Resource) error {
	end, err := readStored[End](t.batch, endKey(key))
	if end != nil {
		at, target := end.due(key)
		t.setDue(at, target, nil)
	}
	if !end.retired() {
		t.meta.Resources++
	}
	name := splitName(key)
	for _, u := range resource.Uniques {
		enforced := t.meta.FeatureLevel < UniqueLevel || t.meta.UniqueField(u.Field).Enforced() // and not removed since
		if enforced && !end.reached(t.meta.Time) {
			t.setOwner(appendUniqueKey(nil, name.Namespace, u), name.Key)
		}
	}
	return err
}

// salvageBatch is how many bytes a pass reads between two commits.
const salvageBatch = 4 << 20

// pass calls visit for each pair whose value is intact, and commits t.batch now and then.
func (s *Salvage) pass(t *transaction, readable iter.Seq2[Pair, error], visit func(Pair, any) error) error {
	read := 0
	s.gaps = nil
	for p, err := range readable {
		if gap, ok := errors.AsType[*store.Gap](err); ok {
			s.noteGap(gap.From, gap.To)
			continue
		}
		if err != nil {
			return err
		}
		if value, err := openStored(p); err != nil {
			s.noteGap(p.Key, p.Key)
		} else if err := visit(p, value); err != nil {
			return err
		}
		if read += len(p.Key) + len(p.Value); read >= salvageBatch {
			if err := t.batch.Commit(); err != nil {
				return err
			}
			t.batch, t.changed, t.blocked, read = s.machine.store.Batch(), nil, nil, 0
		}
	}
	return nil
}

// noteGap notes what lies between two keys of the store. A nil to is no bound.
func (s *Salvage) noteGap(from, to []byte) {
	touches := func(table byte) bool {
		return bytes.Compare(from, []byte{table + 1}) < 0 && (to == nil || bytes.Compare(to, []byte{table}) > 0)
	}
	if s.dueGap = s.dueGap || touches(tableDue); !touches(tableResource) {
		return
	}
	table := []byte{tableResource}
	bound := func(key []byte) Key {
		if !bytes.HasPrefix(key, table) {
			return Key{}
		}
		return splitName(bytes.TrimSuffix(key, []byte{0})) // a NUL at the end means "just after"
	}
	gap := IDRange{bound(from), bound(to)}
	if last := len(s.gaps) - 1; last >= 0 && s.gaps[last].Last == gap.First && gap.First != (Key{}) {
		s.gaps[last].Last = gap.Last
	} else {
		s.gaps = append(s.gaps, gap)
	}
}

// replace stores rec as the record of k, with its counters and indexes.
func (t *transaction) replace(k Key, rec *Record) error {
	s, err := t.slot(k.Namespace, k.Key)
	if err != nil {
		return err
	}
	s.rec = rec
	return t.save(s)
}

// standIn returns the record for a lost key. due is when the lost record or its lease was to expire. After
// a lease the record would have stayed for its ttl, which is lost too. So the stand-in stays for restoreDoubt
// or longer.
func standIn(meta *Meta, due int64) *Record {
	return &Record{
		State: State_UNKNOWN, OnLapse: OnLapse_BLOCK, Failed: true, Fence: meta.Fence, Attempt: 1, CreatedAt: meta.Time,
		Ttl: restoreDoubt, ExpiresAt: max(due, meta.Time+restoreDoubt), Note: &Note{Text: lostNote, Time: meta.Time},
	}
}

// Meta returns the Meta of the salvaged state.
func (s *Salvage) Meta() *Meta { return s.machine.Meta() }

// Apply applies the next entry of the node's log. It may have another effect than it had in the cluster: a
// stand-in refuses a claim that was granted, so later claims get other fences, and their responses are
// refused. So is the replace of a lost resource. Finish blocks these keys too.
func (s *Salvage) Apply(e LogEntry) error {
	applied, err := s.machine.Apply([]LogEntry{e})
	if err != nil || len(applied.Outcomes[0]) == 0 {
		return err
	}
	_, commands, _ := decodeEntry(e.Data) // Apply has decoded the entry and its commands
	for i, o := range applied.Outcomes[0] {
		c, _ := CheckCommand(commands[i])
		s.noteRefusal(c, o)
		for j, each := range o.Outcomes { // of a batch
			s.noteRefusal(c.Creates[j], each)
		}
	}
	return nil
}

func (s *Salvage) noteRefusal(c *Command, o *Outcome) {
	switch {
	case c.Replaces != "" && o.Code == Code_CREATED && o.Record.ResourceId == "":
		s.unreplaced = append(s.unreplaced, Key{c.Namespace, c.Key})
	case o.Code != Code_STALE_FENCE && o.Code != Code_NOT_FOUND:
	case c.Kind == Kind_COMPLETE || c.Kind == Kind_RESOLVE && !c.Retry:
		s.refused[Key{c.Namespace, c.Key}] = true
	}
}

// Finish completes the state, and returns what it lacks.
func (s *Salvage) Finish() (Loss, error) {
	t := &transaction{batch: s.machine.store.Batch(), meta: s.Meta(), dueFrom: new([]byte{tableDue}), scratch: new(scratch)}
	defer t.batch.Discard()
	if len(s.lost) > 0 || s.loss.Unnamed > 0 { // otherwise each entry has had the effect that it had in the cluster
		maps.Copy(s.lost, s.refused)
	}
	if len(s.lost) > 0 || s.loss.Resources > 0 {
		for _, k := range s.unreplaced {
			s.lost[k] = true
			if err := t.replace(k, standIn(t.meta, 0)); err != nil {
				return Loss{}, err
			}
		}
	}
	for _, k := range slices.SortedFunc(maps.Keys(s.lost), Key.compare) {
		slot, err := t.slot(k.Namespace, k.Key)
		switch {
		case err != nil:
			return Loss{}, err
		case slot.rec.GetState() == State_COMPLETED, slot.rec == nil && !s.refused[k]: // the log has settled it
			continue
		case slot.rec == nil:
			slot.rec = standIn(t.meta, 0)
		case !slot.rec.blocked():
			slot.rec.becomeUnknown(t.meta.Time)
			slot.rec.OnLapse, slot.rec.Failed, slot.rec.Released = OnLapse_BLOCK, true, false
		}
		s.loss.Keys = append(s.loss.Keys, k)
		if err := t.save(slot); err != nil {
			return Loss{}, err
		}
	}
	if err := t.recheckUniqueFields(); err != nil {
		return Loss{}, err
	}
	return s.loss, t.commit()
}
