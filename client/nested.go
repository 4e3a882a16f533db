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
// mail-7 is free again, but order-7 has charged. The wrappers in this file enforce two rules:
//   - The ErrNothingDone that the inner Do returns does not free order-7.
//   - The error for order-7 hides the codes of the inner error. Otherwise its caller would take an
//     ErrCancelled of mail-7 for proof that the card was not charged.

// appError wraps an error of the application's work or Settle. errors.Is and errors.As find
// everything in it, except the errors of this package.
type appError struct{ err error }

func (f *appError) Error() string { return f.err.Error() }

func (f *appError) Is(target error) bool {
	switch target.(type) {
	case Code, *rules.Problem:
		return false
	}
	return target != ErrNothingDone && errors.Is(f.err, target)
}

func (f *appError) As(target any) bool {
	switch target.(type) {
	case **Error, *Code:
		return false
	}
	return errors.As(f.err, target)
}

// releasedError is what Do returns after its work has returned ErrNothingDone.
type releasedError struct{ *appError }

func (r releasedError) Is(target error) bool {
	return target == ErrNothingDone || r.appError.Is(target)
}

// saysNothingDone is errors.Is(err, ErrNothingDone), but skips what an inner Do has returned.
func saysNothingDone(err error) bool {
	if _, ok := err.(releasedError); ok {
		return false
	}
	if err == ErrNothingDone {
		return true
	}
	// Trust a wrapper's own Is only if it wraps no error of an inner Do.
	if e, ok := err.(interface{ Is(error) bool }); ok && e.Is(ErrNothingDone) && !errors.As(err, new(releasedError)) {
		return true
	}
	if e, ok := err.(interface{ Unwrap() []error }); ok {
		return slices.ContainsFunc(e.Unwrap(), saysNothingDone)
	}
	cause := errors.Unwrap(err)
	return cause != nil && saysNothingDone(cause)
}
