package api

import (
	"fmt"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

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
	data, err := dataOf(resource)
	if err != nil {
		return nil, err
	}
	for _, field := range fields {
		for _, numbers := range []wire.Numbers{wire.Exact, wire.Rounded} {
			uniques, _ := uniquesOf(data, []string{field}, numbers) // a value that has no hash was never stored
			all = append(all, uniques...)
		}
	}
	return all, nil
}
