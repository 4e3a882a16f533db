package cluster

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/limits"
)

// This file checks a new unique field, whether it comes from --unique, the configuration file or `onced unique add`.
// The state machine checks neither name nor number, since all releases must get the same state from a log.

// MaxUniqueFields is how many fields a cluster may have. Each costs every create a pass over its data.
const MaxUniqueFields = 64

// WhyBadFieldName says why a name cannot be that of a new unique field, or returns "". force accepts a name
// that only looks like a typing error.
func WhyBadFieldName(name string, force bool) string {
	switch why := jsonbody.WhyBadUniqueField(name); {
	case name == "":
		return `use the path of the field inside data, such as "email" or "tickets.seat"`
	case len(name) > limits.MaxKey || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl):
		return "use up to 255 bytes of UTF-8, without control characters"
	case why != "" && !force:
		return why + ". If your data really has this name, add it with `onced unique add --force` (in the API, \"force\":true), and not with --unique"
	}
	return ""
}

// unlisted returns the names that the cluster's list lacks.
func (u UniqueFields) unlisted(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return u.Meta.UniqueField(name) != nil })
}

// CheckRoom returns ErrConflict if adding these fields would exceed MaxUniqueFields.
func (u UniqueFields) CheckRoom(names ...string) error {
	added := u.unlisted(names)
	if len(added) == 0 {
		return nil
	}
	if has := len(UniqueFields{Meta: u.Meta}.Names()); has+len(added) > MaxUniqueFields {
		return fmt.Errorf("%w: the cluster has %d unique fields, and allows %d: leave out %q, or first remove a field with `onced unique remove`", ErrConflict, has, MaxUniqueFields, added)
	}
	return nil
}
