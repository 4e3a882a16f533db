package api

import (
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
)

// This file computes the unique values of a create, since the state machine parses no JSON.

// addUniques adds the values that data has in the unique fields to c. It refuses too many values, and waits until
// the index of a field in this node's --unique is built. Neither applies to a retry, which may be older than the field.
func (s *storing) addUniques(c *fsm.Command, data jsontext.Value) (err error) {
	for caughtUp := false; ; caughtUp = true {
		fields := s.cluster.UniqueFields()
		names := fields.Names()
		if c.Uniques, c.UniqueVersion = nil, fields.Version(); len(names) == 0 {
			return nil
		}
		s.parsing.Do(len(data), func() { c.Uniques, err = fields.ValuesOf(data, names, fsm.MaxUniques) })
		tooMany, awaited := errors.Is(err, fsm.ErrTooManyValues), fields.Awaited(c.Uniques)
		if !tooMany && awaited == "" {
			if err != nil {
				return err
			}
			return s.addReplacedUniques(c, fields)
		}
		if !caughtUp { // this node's state may lack the end of the build, or the key
			if err := s.catchUp(); err != nil {
				return err
			}
			continue
		}
		if record, err := s.cluster.Lookup(c.Namespace, c.Key); record != nil || err != nil {
			if fields.Shared() {
				c.UniqueVersion = math.MaxUint64 // no list has this version: if the record expires meanwhile, c creates nothing
			}
			return err
		}
		if errors.Is(err, jsonbody.ErrSeveralLists) {
			return wrong("data", err.Error()+": send several values in only one of them, or split the data into several resources")
		}
		if tooMany {
			return wrong("data", fmt.Sprintf("it has more than %d values in the unique fields (%s): split it into several resources. "+
				"To import resources from before a field was unique, import them first, and then add the field with `onced unique add`", fsm.MaxUniques, strings.Join(names, ", ")))
		}
		if s.cluster.Full() { // the build waits for space too, so holding the request would not help
			err = cluster.ErrFull
		} else {
			err = s.hold(s.held, s.x, awaited)
		}
		if err != nil {
			s.met.claimed(c.Surface, nil, err)
			return err
		}
	}
}

// addReplacedUniques adds the values that builds have indexed for the resource that c replaces.
func (s *storing) addReplacedUniques(c *fsm.Command, fields cluster.UniqueFields) error {
	if c.Replaces == "" || !fields.WereBuilt() {
		return nil
	}
	old, err := s.cluster.Resource(c.Namespace, c.Replaces)
	if old == nil && err == nil { // this node may lag
		if err = s.catchUp(); err == nil {
			old, err = s.cluster.Resource(c.Namespace, c.Replaces)
		}
	}
	if old != nil {
		c.ReplacedUniques, err = s.storedUniques(fields, old, fields.AddedAfter(old)...)
	}
	return err
}
