package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/protocol"
)

// This file says which unique fields apply to a request at this node. fsm/unique.go has the cluster's list,
// unique_flags.go brings this node's --unique onto it, and unique_build.go builds the indexes.

// UniqueFields are the unique fields at one moment. A command gets its values and its version from the same one.
type UniqueFields struct {
	Meta  *fsm.Meta
	Flags []string // Config.Unique
}

// UniqueFields returns the unique fields as this node has them now.
func (n *Node) UniqueFields() UniqueFields { return UniqueFields{n.state.Meta(), n.cfg.Unique} }

// Version is for Command.UniqueVersion.
func (u UniqueFields) Version() uint64 { return u.Meta.UniqueVersion }

// Shared reports whether the cluster has a list. During an upgrade from 0.18.0, each node enforces its own flags.
func (u UniqueFields) Shared() bool { return u.Meta.FeatureLevel >= fsm.UniqueLevel }

// Names returns the fields that the cluster enforces, and those of this node's flags, sorted.
func (u UniqueFields) Names() []string {
	names := slices.Clone(u.Flags)
	for _, f := range u.Meta.UniqueFields {
		if f.Enforced() {
			names = append(names, f.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// AddedAfter returns the Names whose values a resource may not list itself, because its create did not know them.
func (u UniqueFields) AddedAfter(r *fsm.Resource) []string {
	return slices.DeleteFunc(u.Names(), func(name string) bool { return u.Meta.UniqueField(name).Precedes(r) })
}

// WereBuilt reports whether AddedAfter can return a field for any resource.
func (u UniqueFields) WereBuilt() bool {
	return slices.ContainsFunc(u.Meta.UniqueFields, func(f *fsm.UniqueField) bool { return f.Enforced() && f.Since != 0 })
}

// Trusted reports whether a value counts as free if the index of a field lacks it.
func (u UniqueFields) Trusted(field string) bool {
	state := u.Meta.UniqueField(field).GetState()
	return !u.Shared() || state == fsm.UniqueState_COMPLETE_INDEX || state == fsm.UniqueState_CHECKING
}

// Awaited returns the field for which a create with these values must wait, or "". A node promises that for the
// fields of its own flags only, so that `onced unique add` delays no request.
func (u UniqueFields) Awaited(values []*fsm.Unique) string {
	for _, v := range values {
		if !u.Trusted(v.Field) && slices.Contains(u.Flags, v.Field) {
			return v.Field
		}
	}
	return ""
}

// ErrIndexing says that a request needs the index of a unique field, which is not complete yet. Nothing was stored.
var ErrIndexing = errors.New("the index of a unique field is not complete yet")

// maxHold is how long a request waits for a build. That covers some 10,000 resources.
const maxHold = time.Second

// AwaitUnique waits until a field is Trusted, or is no longer a unique field. After maxHold it returns ErrIndexing.
func (n *Node) AwaitUnique(ctx context.Context, field string) error {
	ctx, cancel := context.WithTimeout(ctx, maxHold)
	defer cancel()
	u := n.UniqueFields()
	for range every(ctx, 20*time.Millisecond) {
		if u = n.UniqueFields(); u.Trusted(field) || !slices.Contains(u.Names(), field) {
			return nil
		}
	}
	progress := "has yet to be added"
	if AddCommand(field, false).NeededLevel() > u.Meta.FeatureLevel {
		progress = "is added once every node runs this release: upgrade the others"
	}
	if f := u.Meta.UniqueField(field); f.Enforced() {
		progress = fmt.Sprintf("covers %d of %d resources", min(f.Visited, u.Meta.Resources), u.Meta.Resources)
	}
	return fmt.Errorf("%w: %q %s", ErrIndexing, field, progress)
}

// Expression returns what a field stands for. A name from before FollowLevel, or one that was forced, is a single path.
func (u UniqueFields) Expression(field string) jsonbody.Expression {
	if f := u.Meta.UniqueField(field); f.GetExpression() || f == nil && u.Shared() && jsonbody.IsExpression(field) {
		return jsonbody.ParseUnique(field)
	}
	return jsonbody.Expression{{Path: field}}
}

// ValuesOf returns the distinct values that the data of a resource has in these fields. It returns
// fsm.ErrTooManyValues if they are more than limit, or cannot be combined. Creates, deletes, searches and builds all use it.
func (u UniqueFields) ValuesOf(data jsontext.Value, fields []string, limit int) (uniques []*fsm.Unique, _ error) {
	for _, field := range fields {
		seen := map[[sha256.Size]byte]bool{}
		err := u.Expression(field).Each(data, func(canonical []byte) error {
			value := UniqueOf(field, canonical)
			if seen[[sha256.Size]byte(value.Value)] {
				return nil
			}
			if len(uniques) == limit {
				return fsm.ErrTooManyValues
			}
			seen[[sha256.Size]byte(value.Value)], uniques = true, append(uniques, value)
			return nil
		})
		if errors.Is(err, jsonbody.ErrSeveralLists) {
			err = fmt.Errorf("%w: in %s, %w", fsm.ErrTooManyValues, field, err)
		}
		if err != nil {
			return nil, err
		}
	}
	return uniques, nil
}

// UniqueOf returns the index entry for one value of a field. Two values are equal if their canonical JSON is.
func UniqueOf(field string, canonical []byte) *fsm.Unique {
	return &fsm.Unique{Field: field, Value: new(sha256.Sum256(canonical))[:]}
}

// StoredValuesOf returns the values of a stored resource in these fields, or fsm.ErrTooManyValues if no build indexes so many.
func (u UniqueFields) StoredValuesOf(r *fsm.Resource, fields ...string) (uniques []*fsm.Unique, _ error) {
	body, err := r.Plain()
	if err != nil {
		return nil, err
	}
	err = jsonbody.EachAt(body, protocol.ResourceData, func(data jsontext.Value) (err error) {
		uniques, err = u.ValuesOf(data, fields, fsm.MaxIndexedValues)
		return err
	})
	return uniques, err
}

// AddCommand returns the ADD_UNIQUE for a field. With literal, its name is a path even if it reads as an expression.
func AddCommand(field string, literal bool) *fsm.Command {
	c := &fsm.Command{Kind: fsm.Kind_ADD_UNIQUE, UniqueFields: []string{field}}
	if !literal && jsonbody.IsExpression(field) {
		c.Expressions = c.UniqueFields
	}
	return c
}

// Owners returns the ids of the resources that may have a unique value.
func (n *Node) Owners(namespace string, u *fsm.Unique) ([]string, error) {
	return n.read(func(m *fsm.Machine) ([]string, error) { return m.Owners(namespace, u) })
}

// HasEntries reports whether the index has any value of a field.
func (n *Node) HasEntries(field string) (bool, error) {
	return n.read(func(m *fsm.Machine) (bool, error) { return m.HasEntries(field) })
}

// Duplicates returns a page of the resources that share a value of a field with another one, and whether there are more.
func (n *Node) Duplicates(field string, after []byte, limit int) ([]fsm.Duplicate, bool, error) {
	return n.readPage(func(m *fsm.Machine) ([]fsm.Duplicate, bool, error) { return m.Duplicates(field, after, limit) })
}
