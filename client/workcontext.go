package client

import (
	"context"
	"errors"
	"net"
	"net/url"
)

// workContext is the context that work gets. If another job's failure has ended it, its cause is only its Err.
// Otherwise the work would take that failure for its own:
//
//	order-7   sends its charge, and waits for the response
//	order-8   is declined. Its errgroup cancels the context of both with the error of its Do
//	order-7   gets that error from net/http, finds the decline in it, and returns ErrNothingDone
//
// Any other cause stays visible, as a program may read the one that it has set itself.
type workContext struct{ context.Context }

// Value hides the cause as context.WithoutCancel does. It must do so before the end too, or else a derived
// context would get the cause directly.
func (c workContext) Value(key any) any {
	if cause := context.Cause(c.Context); cause == nil || isAnotherJobs(cause) {
		return context.WithoutCancel(c.Context).Value(key)
	}
	return c.Context.Value(key)
}

// AfterFunc spares each derived context a goroutine.
func (c workContext) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(c.Context, f) }

// isAnotherJobs reports whether the cause of a context comes from a call of this package, or from the network.
// A lost claim is the work's own.
func isAnotherJobs(cause error) bool {
	if e, ok := cause.(*Error); ok && e.Is(ErrStaleFence) {
		return false
	}
	return errors.As(cause, new(releasedError)) || errors.As(cause, new(*Error)) ||
		errors.As(cause, new(*net.OpError)) || errors.As(cause, new(*net.DNSError)) || errors.As(cause, new(*url.Error))
}
