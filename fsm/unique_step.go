package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/onced/onced/fsm/store"
)

// A unique field is built and removed in steps. The leader reads the next one from its own store (NextUniqueStep), and
// sends it as INDEX_UNIQUE, which every node applies (applyStep). The cursor is part of the state. So the work continues
// after an election, a restart or a restore, and a step that arrives twice or late changes nothing.

// MaxIndexedValues is how many values a stored resource may have in the fields that are added later. They must fit into one step, and one delete.
const MaxIndexedValues = 10_000

// ErrTooManyValues says that a resource has more values in its unique fields than the caller allows.
var ErrTooManyValues = errors.New("too many unique values")

// StepReader says how NextUniqueStep reads resources.
type StepReader struct {
	// Size ends a step after that many resources, values or index entries.
	Size int
	// TimeIsUp ends a step early. It is called after each resource.
	TimeIsUp func() bool
	// ValuesOf returns the values of a resource in a field, or ErrTooManyValues for more than MaxIndexedValues.
	ValuesOf func(r *Resource, field string) ([]*Unique, error)
}

// NextUniqueStep returns the INDEX_UNIQUE that continues the work on a field. It returns nil if the field has none
// left, or is still stuck.
func (m *Machine) NextUniqueStep(field string, r StepReader) (*Command, error) {
	meta := m.Meta() // before the scan, which then has every resource from before this version
	f := meta.UniqueField(field)
	if len(f.GetCursor()) == 0 {
		return nil, nil
	}
	step, read := &UniqueStep{Field: field, From: f.Cursor}, m.readResources
	if !f.Enforced() {
		read = m.readEntries
	}
	if err := read(step, f, r); err != nil {
		return nil, fmt.Errorf("read step of unique field %q: %w", field, err)
	}
	if f.Stuck && bytes.Equal(step.From, step.To) {
		return nil, nil
	}
	return &Command{Kind: Kind_INDEX_UNIQUE, UniqueVersion: meta.UniqueVersion, Step: step}, nil
}

// readResources fills a step of a build. The resources that were created during the build are indexed already, and
// do not count towards the size. Otherwise a build would never catch up with a busy cluster.
func (m *Machine) readResources(step *UniqueStep, f *UniqueField, r StepReader) error {
	size := 0
	for row, err := range m.existing(step.From, []byte{tableResource + 1}) {
		if err != nil {
			return err
		}
		if size >= r.Size || step.Visited > 0 && r.TimeIsUp() {
			step.To = row.key
			return nil
		}
		if !f.Precedes(row.resource) {
			uniques, err := r.ValuesOf(row.resource, f.Name)
			if errors.Is(err, ErrTooManyValues) {
				step.To, step.Stuck = row.key, true
				return nil
			}
			if err != nil {
				return err
			}
			step.add(splitName(row.key), uniques)
			size += max(len(uniques), 1)
		}
		step.Visited++
	}
	return nil
}

func (x *UniqueStep) add(resource Key, uniques []*Unique) {
	if len(uniques) == 0 {
		return
	}
	r := &ResourceValues{Namespace: resource.Namespace, Id: resource.Key}
	for _, u := range uniques {
		r.Values = append(r.Values, u.Value)
	}
	x.Resources = append(x.Resources, r)
}

// StuckAt returns the namespace and id of the resource at which the field's build is stuck, if it is.
func (x *UniqueField) StuckAt() (resource Key, stuck bool) {
	if !x.GetStuck() {
		return Key{}, false
	}
	return splitName(x.Cursor), true
}

// readEntries finds where a step of a removal ends.
func (m *Machine) readEntries(step *UniqueStep, _ *UniqueField, r StepReader) error {
	for p, err := range entriesFrom(m.store, step) {
		if err != nil {
			return err
		}
		if step.Visited >= int64(r.Size) {
			step.To = bytes.Clone(p.Key)
			return nil
		}
		step.Visited++
	}
	return nil
}

// entriesFrom yields the index entries from a step's start on: first the duplicates of its field, and then tableUnique.
// That table is sorted by namespace, so the entries of other fields are among them.
func entriesFrom(r store.Reader, step *UniqueStep) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		from, to := extraRange(step.Field)
		for _, bounds := range [][2][]byte{{from, to}, {{tableUnique}, {tableUnique + 1}}} {
			if from = slices.MaxFunc([][]byte{bounds[0], step.From}, bytes.Compare); bytes.Compare(from, bounds[1]) >= 0 {
				continue
			}
			for p, err := range r.Scan(from, bounds[1]) {
				if !yield(p, err) {
					return
				}
			}
		}
	}
}

// applyStep applies INDEX_UNIQUE.
func (t *transaction) applyStep(c *Command) (*Outcome, error) {
	step, f := c.Step, t.meta.UniqueField(c.Step.Field)
	if c.UniqueVersion != t.meta.UniqueVersion || !bytes.Equal(step.From, f.GetCursor()) {
		return &Outcome{Code: Code_OUTDATED}, nil
	}
	apply := t.indexResources
	if !f.Enforced() {
		apply = t.deleteEntries
	}
	if err := apply(step, f); err != nil {
		return nil, err
	}
	f.Cursor, f.Visited, f.Stuck = step.To, f.Visited+step.Visited, step.Stuck && len(step.To) > 0
	switch {
	case len(f.Cursor) > 0:
	case f.Enforced():
		f.State = UniqueState_COMPLETE_INDEX
	default:
		t.meta.UniqueFields = slices.DeleteFunc(t.meta.UniqueFields, func(other *UniqueField) bool { return other == f })
	}
	return done(), nil
}

// indexResources indexes the resources of a step, except those that have ended since the leader has read them.
func (t *transaction) indexResources(step *UniqueStep, f *UniqueField) error {
	for _, r := range step.Resources {
		exists, err := t.view().exists(r.Namespace, r.Id)
		if err != nil {
			return err
		}
		if !exists {
			continue
		}
		var uniques []*Unique
		for _, value := range r.Values {
			u := &Unique{Field: f.Name, Value: value}
			if err := t.index(f, r.Namespace, u, r.Id); err != nil {
				return err
			}
			uniques = append(uniques, u)
		}
		if err := t.noteBuilt(r.Namespace, r.Id, f.Name, uniques); err != nil {
			return err
		}
	}
	return nil
}

// deleteEntries deletes the field's entries in the range of a step.
func (t *transaction) deleteEntries(step *UniqueStep, f *UniqueField) error {
	for p, err := range entriesFrom(t.batch, step) {
		if err != nil {
			return err
		}
		if len(step.To) > 0 && bytes.Compare(p.Key, step.To) >= 0 {
			break
		}
		if _, rest, _ := bytes.Cut(p.Key, []byte{0}); p.Key[0] == tableExtra || bytes.HasPrefix(rest, []byte(f.Name+"\x00")) {
			t.batch.Delete(p.Key)
		}
	}
	return nil
}
