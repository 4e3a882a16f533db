package fsm

import (
	"slices"
	"strings"
)

// The cluster has one list of unique fields (Meta.UniqueFields). A field goes through these states:
//
//	ADD_UNIQUE     BUILDING         each create is checked against the index so far, and adds its values
//	INDEX_UNIQUE   …                each step adds some of the older resources (unique_step.go)
//	INDEX_UNIQUE   COMPLETE_INDEX   the index covers every resource
//	REMOVE_UNIQUE  REMOVING         creates are no longer checked
//	INDEX_UNIQUE   UNLISTED         the last step has deleted the field's entries
//
// The state machine parses no JSON: the sender of a command computes the values. It says for which list of
// fields, by Meta.UniqueVersion. If the list has changed since, the command is OUTDATED, and the sender prepares
// it again. So no create passes a build unseen: it is either in the store when the build begins, or has its values.

// UniqueField returns the field with this name, or nil.
func (x *Meta) UniqueField(name string) *UniqueField {
	if i, found := x.searchUniqueField(name); found {
		return x.UniqueFields[i]
	}
	return nil
}

func (x *Meta) searchUniqueField(name string) (int, bool) {
	return slices.BinarySearchFunc(x.UniqueFields, name, func(f *UniqueField, name string) int { return strings.Compare(f.Name, name) })
}

// Enforced reports whether creates are checked against the field, which may be nil.
func (x *UniqueField) Enforced() bool { return x != nil && x.State != UniqueState_REMOVING }

// Precedes reports whether the field was enforced before r was created. That create has indexed the values of r, which lists them.
func (x *UniqueField) Precedes(r *Resource) bool { return x.Enforced() && r.CreatedAt > x.Since }

// addUnique begins to build a field, unless the cluster has it already.
func (t *transaction) addUnique(name string, expression bool) *Outcome {
	switch f := t.meta.UniqueField(name); {
	case t.meta.FeatureLevel < UniqueLevel:
		return refused("the cluster is below feature level 9")
	case t.meta.FeatureLevel < FollowLevel && expression:
		return refused("the cluster is below feature level 10")
	case f == nil:
		t.listUnique(name, UniqueState_BUILDING).Expression = expression
	case !f.Enforced():
		return refused("the field is being removed")
	}
	return done()
}

// inheritUnique lists the fields that the nodes have enforced by their own flags, when the cluster reaches UniqueLevel.
func (t *transaction) inheritUnique(c *Command) {
	if t.meta.FeatureLevel >= UniqueLevel || c.Level < UniqueLevel {
		return
	}
	for _, name := range c.UniqueFields {
		if t.meta.UniqueField(name) == nil {
			t.listUnique(name, UniqueState_CHECKING)
		}
	}
}

// adoptExpressions gives fields their new meaning, when the cluster reaches FollowLevel. Until then lower(email) was a
// path, which matched nothing. The stored resources are indexed again, and no create waits for that.
func (t *transaction) adoptExpressions(names []string) {
	for _, name := range names {
		if f := t.meta.UniqueField(name); f.Enforced() {
			if f.Expression = true; t.meta.Resources > 0 {
				f.beginSteps(UniqueState_CHECKING, t.meta.Time)
			}
			t.meta.UniqueVersion++
		}
	}
}

// listUnique puts a new field on the list. Without resources there is nothing to build.
func (t *transaction) listUnique(name string, state UniqueState) *UniqueField {
	f := &UniqueField{Name: name, State: UniqueState_COMPLETE_INDEX}
	if t.meta.Resources > 0 {
		f.beginSteps(state, t.meta.Time)
	}
	i, _ := t.meta.searchUniqueField(name)
	t.meta.UniqueFields = slices.Insert(t.meta.UniqueFields, i, f)
	t.meta.UniqueVersion++
	return f
}

// removeUnique ends the enforcement of a field, and begins to delete its entries.
func (t *transaction) removeUnique(name string) *Outcome {
	f := t.meta.UniqueField(name)
	if f == nil {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	if f.Enforced() {
		f.beginSteps(UniqueState_REMOVING, t.meta.Time)
		t.meta.UniqueVersion++
	}
	return done()
}

// beginSteps gives the field a state in which steps pass over the store, and puts the cursor at the start.
func (x *UniqueField) beginSteps(state UniqueState, now int64) {
	x.State, x.Cursor, x.Visited, x.Duplicates, x.Since, x.Stuck = state, []byte{tableResource}, 0, 0, now, false
	if state == UniqueState_REMOVING {
		x.Cursor = []byte{tableExtra}
	}
}

// recheckUniqueFields starts the steps of all fields again, since a salvage may have lost entries of their indexes.
func (t *transaction) recheckUniqueFields() error {
	for _, f := range t.meta.UniqueFields {
		if f.State == UniqueState_COMPLETE_INDEX {
			f.State = UniqueState_CHECKING
		}
		f.beginSteps(f.State, t.meta.Time)
	}
	for p, err := range t.batch.Scan([]byte{tableExtra}, []byte{tableExtra + 1}) {
		if err != nil {
			return err
		}
		t.batch.Delete(p.Key)
	}
	return nil
}
