package api

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/protocol"
)

// This file serves /v1/unique, where operators manage the cluster's unique fields. GET /v1/cluster shows their states.

// addUnique serves POST /v1/unique. It responds with the field's status as soon as the build has begun.
func (s *server) addUnique(x *exchange) error {
	f := s.readFields(x)
	field, force := f.text("field", ""), f.flag("force", false)
	if err := f.end(); err != nil {
		return err
	}
	x.target = field
	if err := s.checkNewField(field, force); err != nil {
		return err
	}
	if err := s.checkMeaning(x, field, force); err != nil {
		return err
	}
	o, err := s.cluster.Propose(x.context(), cluster.AddCommand(field, force))
	if err == nil {
		err = s.cluster.ReadBarrier(x.context())
	}
	if err != nil {
		return fmt.Errorf("add unique field: %w", err)
	}
	all := status.UniqueFieldsOf(s.cluster.Meta())
	i := slices.IndexFunc(all, func(u status.UniqueField) bool { return u.Field == field })
	if o.Code != fsm.Code_OK || i < 0 {
		return protocol.Conflict.With(fmt.Sprintf("the field %q is being removed: add it again once `onced status` no longer lists it", field))
	}
	return x.sendValue(http.StatusAccepted, all[i])
}

// checkNewField refuses a field for which the cluster has no room, and a name that would not match what its author meant.
func (s *server) checkNewField(name string, force bool) error {
	fields := s.cluster.UniqueFields()
	if err := fields.CheckRoom(name); err != nil || fields.Meta.UniqueField(name) != nil {
		return err
	}
	used, err := s.cluster.HasEntries(name)
	if why := cluster.WhyBadFieldName(name, force || used); why != "" {
		return wrong("field", fmt.Sprintf("got %.70q: %s", name, why))
	}
	return err
}

// checkMeaning refuses a name such as a+b if the field would not mean what was asked for: an expression, or with force
// a path. Below FollowLevel that is not settled, since the upgrade decides it by the stored data.
func (s *server) checkMeaning(x *exchange, name string, force bool) error {
	if !jsonbody.IsExpression(name) {
		return nil
	}
	if s.cluster.Meta().FeatureLevel < fsm.FollowLevel {
		if err := s.cluster.AwaitLevel(x.context(), fsm.FollowLevel); err != nil {
			return err
		}
	}
	switch f := s.cluster.Meta().UniqueField(name); {
	case !f.Enforced():
	case force && f.Expression:
		return protocol.Conflict.With(fmt.Sprintf("the cluster has %q as an expression: leave out force, or first remove the field", name))
	case !force && !f.Expression:
		return protocol.Conflict.With(fmt.Sprintf("the cluster has %q as a literal path, and not as an expression: first remove the field, or to keep it, use force", name))
	}
	return nil
}

// removeUnique serves DELETE /v1/unique/{field}. The field is no longer enforced, and its entries go in the background.
func (s *server) removeUnique(x *exchange) error {
	if s.cluster.UniqueFields().Shared() && s.cluster.Meta().UniqueField(x.target) == nil {
		return s.unknownField(x.target)
	}
	o, err := s.cluster.RemoveUnique(x.context(), x.target)
	switch {
	case err != nil:
		return fmt.Errorf("remove unique field: %w", err)
	case o.Code != fsm.Code_OK:
		return s.unknownField(x.target)
	}
	return x.finish(s.cluster.ReadBarrier(x.context())) // so that this node's status shows the removal
}

func (s *server) unknownField(name string) error {
	return protocol.NotFound.With(fmt.Sprintf("%.100q is not a unique field: %s", name, knownFields(s.cluster.UniqueFields())))
}

// knownFields is the advice for a request with an unknown field.
func knownFields(fields cluster.UniqueFields) string {
	if names := fields.Names(); len(names) > 0 {
		return "use one of the unique fields: " + strings.Join(names, ", ")
	}
	return "the cluster has no unique field. Add one with `onced unique add FIELD`"
}

// hold lets a request wait for the build of a field, and returns cluster.ErrIndexing if that takes too long.
func (s *server) hold(ctx context.Context, x *exchange, field string) error {
	err := s.cluster.AwaitUnique(ctx, field)
	if err != nil {
		respond.NoteHeld(x.ResponseWriter)
	}
	return err
}

// listDuplicates serves GET /v1/unique/{field}/duplicates: the resources from before the field was unique that
// share a value with another. The list is final only once the field is complete, so the page has the field's state.
func (s *server) listDuplicates(x *exchange) error {
	limit, err := x.limit()
	if err != nil {
		return err
	}
	after, err := base64.RawURLEncoding.DecodeString(x.query.Get("after"))
	if err != nil || len(after) > 0 && !slices.Contains(after, 0) { // a NUL ends the namespace of each cursor
		return wrongValue("after", x.query.Get("after"), "use the field next of the previous page, or leave after out for the first page")
	}
	if !s.cluster.UniqueFields().Shared() {
		return protocol.Conflict.With("duplicates are listed once every node runs this release: upgrade the others first")
	}
	meta := s.cluster.Meta()
	if !meta.UniqueField(x.target).Enforced() {
		return s.unknownField(x.target)
	}
	listed, more, err := s.cluster.Duplicates(x.target, after, limit)
	if err != nil {
		return fmt.Errorf("list duplicates: %w", err)
	}
	used, err := s.cluster.HasEntries(x.target)
	if err != nil {
		return fmt.Errorf("list duplicates: %w", err)
	}
	complete := meta.UniqueField(x.target).State == fsm.UniqueState_COMPLETE_INDEX
	page := DuplicatePage{Duplicates: []Duplicate{}, Complete: complete, Unused: complete && !used}
	for _, d := range listed {
		page.Duplicates = append(page.Duplicates, Duplicate{d.Namespace, d.ID, d.Of})
	}
	if more {
		page.Next = base64.RawURLEncoding.EncodeToString(listed[len(listed)-1].Cursor)
	}
	return x.sendValue(http.StatusOK, page)
}

// DuplicatePage is a response of GET /v1/unique/{field}/duplicates.
type DuplicatePage struct {
	Duplicates []Duplicate `json:"duplicates"`
	Complete   bool        `json:"complete"`        // otherwise the build may find more
	Unused     bool        `json:"unused,omitzero"` // no resource has a value in the field
	Next       string      `json:"next,omitempty"`
}

// Duplicate is a resource that has a unique value of another one.
type Duplicate struct {
	Namespace string `json:"namespace"`
	ID        string `json:"id"`
	Of        string `json:"duplicate_of"`
}
