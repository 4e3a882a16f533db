package client

import (
	"errors"
	"slices"

	"github.com/onced/onced/internal/rules"
)

// Work may call Do for another key, and return its error. An error about one key says nothing about
// another:
//
//	order-7   charges the card, calls Do for mail-7, and returns its error
//	mail-7    returns ErrNothingDone, as the mail server is down
//
// mail-7 is free again, but order-7 has charged. So two things hold. An ErrNothingDone that Do has
// returned frees no further key. And the error for order-7 matches no code of the error for mail-7:
// its caller would take ErrCancelled, say, for proof that the card was not charged.

// foreign is an error that the application's work or Settle has returned. errors.Is and errors.As
// find everything in it, except the errors of this package.
type foreign struct{ err error }

func (f *foreign) Error() string { return f.err.Error() }

func (f *foreign) Is(target error) bool {
	switch target.(type) {
	case Code, *rules.Problem:
		return false
	}
	return target != ErrNothingDone && errors.Is(f.err, target)
}

func (f *foreign) As(target any) bool {
	switch target.(type) {
	case **Error, *Code:
		return false
	}
	return errors.As(f.err, target)
}

// released is the error of Do after its work has done nothing.
type released struct{ *foreign }

func (r released) Is(target error) bool { return target == ErrNothingDone || r.foreign.Is(target) }

// saysNothingDone is errors.Is(err, ErrNothingDone), but leaves out the errors of calls for other
// keys.
func saysNothingDone(err error) bool {
	if _, ok := err.(released); ok {
		return false
	}
	// The method Is of a wrapper may have found it in the error of another call.
	if e, ok := err.(interface{ Is(error) bool }); err == ErrNothingDone || ok && e.Is(ErrNothingDone) && !errors.As(err, new(released)) {
		return true
	}
	if e, ok := err.(interface{ Unwrap() []error }); ok {
		return slices.ContainsFunc(e.Unwrap(), saysNothingDone)
	}
	cause := errors.Unwrap(err)
	return cause != nil && saysNothingDone(cause)
}
