// Package configcheck reports errors in the configuration of nodes and gateways.
package configcheck

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
)

// Error is one configuration error, such as --http-cert without --http-key.
type Error struct {
	err error // names the setting, and says how to mend it
	// Names are the settings that it is about, such as http-cert and http-key.
	Names []string
	// Tolerated is set if the process only warns, and still starts. The value is risky, but may be
	// meant. `onced config check` fails.
	Tolerated bool
	// Hint is set if the value names a file that this host lacks. The settings may be meant for another host.
	// `onced config check` prints a hint, but does not fail. A starting process does not print it.
	Hint bool
	// Advice is set if the value is valid, but probably does not do what was meant. A starting process
	// warns, and `onced config check` prints a warning, but does not fail.
	Advice bool
	// At is where the wrong value was set, once that is known.
	At Origin
}

// Error returns the text, prefixed with its origin if that is known.
func (m *Error) Error() string {
	if m.At.Source == "" {
		return m.err.Error()
	}
	return m.At.Source + ": " + m.err.Error()
}

func (m *Error) Unwrap() error { return m.err }

// Errors is everything that is wrong with some settings.
type Errors []*Error

// Add adds an error if bad is true. names are separated by spaces. It returns the error, so that
// the caller can set more of its fields. If bad is false, the result is in no list.
func (all *Errors) Add(bad bool, names, format string, args ...any) *Error {
	m := new(Error)
	if bad {
		m.err, m.Names = fmt.Errorf(format, args...), strings.Fields(names)
		*all = append(*all, m)
	}
	return m
}

// Warn adds an error that is Tolerated, if bad is true.
func (all *Errors) Warn(bad bool, names, format string, args ...any) {
	all.Add(bad, names, format, args...).Tolerated = true
}

// Advise adds an error that is only Advice, if bad is true. It returns the error, as Add does.
func (all *Errors) Advise(bad bool, names, format string, args ...any) *Error {
	m := all.Add(bad, names, format, args...)
	m.Tolerated, m.Advice = true, true
	return m
}

// Fails reports whether `onced config check` fails for the error.
func (m *Error) Fails() bool { return !m.Hint && !m.Advice }

// Check adds err as an error in the setting with this name, unless err is nil.
func (all *Errors) Check(name string, err error) { all.Add(err != nil, name, "%w", err) }

// Err returns all errors as one error, or nil.
func (all Errors) Err() error {
	errs := make([]error, len(all))
	for i, m := range all {
		errs[i] = m
	}
	return errors.Join(errs...)
}

// Origin says where a value comes from. The zero value means the default.
type Origin struct {
	Source string // for people: "flag", "environment ONCED_TTL" or "onced.yaml, line 3"
	Line   int    // in the YAML file, or 0
}

func (o Origin) String() string { return cmp.Or(o.Source, "default") }
