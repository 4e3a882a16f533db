package api

import (
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// This file reads and deletes the resources that POST /create has stored.

// getResource serves GET /resources/{id}. The answer has the same body as that to its create.
func (s *server) getResource(x *exchange) error {
	resource, err := s.loadResource(x)
	if err != nil {
		return fmt.Errorf("get resource: %w", err)
	}
	if resource == nil {
		return wire.NotFound.With("there is no resource with this id")
	}
	body, err := resource.Plain()
	if err != nil {
		return fmt.Errorf("read resource: %w", err)
	}
	return x.sendJSON(http.StatusOK, body)
}

func (s *server) loadResource(x *exchange) (*fsm.Resource, error) {
	return load(s, x, (*fsm.Resource).GetSize, func() (*fsm.Resource, error) { return s.cluster.Resource(x.namespace, x.target) })
}

func (s *server) listResources(x *exchange) error {
	limit, err := x.limit()
	if err != nil {
		return err
	}
	listed, more, err := loadPage(s, x, func(l fsm.ListedResource) int64 { return l.Resource.Size }, func() ([]fsm.ListedResource, bool, error) {
		return s.cluster.Resources(x.namespace, x.query.Get("after"), limit)
	})
	if err != nil {
		return fmt.Errorf("list resources: %w", err)
	}
	bodies, last := make([]json.RawMessage, len(listed)), ""
	for i, l := range listed {
		if bodies[i], err = l.Resource.Plain(); err != nil {
			return fmt.Errorf("read resource: %w", err)
		}
		last = l.ID
	}
	return x.sendValue(http.StatusOK, newPage("resources", bodies, more, last))
}

// deleteResource serves DELETE /resources/{id}. It responds with 204 whether or not the resource exists,
// so a client that got no response can repeat the call.
func (s *server) deleteResource(x *exchange) error {
	resource, err := s.loadResource(x)
	if err != nil {
		return fmt.Errorf("get resource: %w", err)
	}
	c := &fsm.Command{Kind: fsm.Kind_DELETE_RESOURCE, Namespace: x.namespace, ResourceId: x.target}
	if resource != nil && len(resource.Uniques) == 0 { // an earlier release may have stored it
		if c.Uniques, err = s.possibleUniques(x.namespace, resource); err != nil {
			return fmt.Errorf("find unique values of resource: %w", err)
		}
	}
	o, err := s.cluster.Propose(x.context(), c)
	switch {
	case err != nil:
		return fmt.Errorf("delete resource: %w", err)
	case o.Code == fsm.Code_REFUSED:
		return rules.BadRequest.With(fmt.Sprintf(`got %.70q: %s. Use the field "id" of the resource`, x.target, o.Reason))
	case o.Code != fsm.Code_OK:
		return wire.ProblemOfOutcome(o)
	}
	return x.finish(nil)
}

// possibleUniques returns each unique value that the create of a resource can have stored: for every field
// that was ever unique, and also with long numbers rounded, as the first release hashed them.
func (s *server) possibleUniques(namespace string, resource *fsm.Resource) (all []*fsm.Unique, _ error) {
	fields, err := s.cluster.UniqueFields(namespace)
	if err != nil || len(fields) == 0 {
		return nil, err
	}
	body, err := resource.Plain()
	if err != nil {
		return nil, err
	}
	members, err := parseObject(body, "the resource")
	if err != nil {
		return nil, err
	}
	for _, field := range fields {
		for _, numbers := range []wire.Numbers{wire.Exact, wire.Rounded} {
			uniques, _ := uniquesOf(members["data"], []string{field}, numbers) // a value that has no hash was never stored
			all = append(all, uniques...)
		}
	}
	return all, nil
}
