package client

import (
	"context"
	"errors"
	"net"
	"net/url"
)

// workContext is the context that work gets. It is an ordinary context below a causeFilter.
//
// Package context passes an end on at once only together with its cause. Through the filter, the end takes a
// goroutine, and arrives a moment late. Err and Done wait for it. So work sees the end at once, and every context
// that it has derived has ended by then. Otherwise:
//
//	the work       begins a transaction, for which database/sql derives a context
//	the work       sees the end of its own context after 5 of 10 rows, and returns tx.Commit()
//	database/sql   looks only at the derived context, which has not ended yet, and commits 5 rows
type workContext struct {
	context.Context                 // ends a moment after parent
	parent          context.Context // has the true cause
	outer           *workContext    // of the work that has called this Do, or nil
}

type workContextKey struct{}

// newWorkContext returns the context for work, and a function that ends it.
func newWorkContext(parent context.Context) (context.Context, context.CancelFunc) {
	c := &workContext{parent: parent}
	c.outer, _ = parent.Value(workContextKey{}).(*workContext)
	ordinary, cancel := context.WithCancel(causeFilter{context.WithValue(parent, workContextKey{}, c)})
	c.Context = ordinary
	return c, func() {
		c.catchUp() // if parent has ended, its error and cause count
		cancel()
	}
}

func (c *workContext) Err() error {
	c.catchUp()
	return c.Context.Err()
}

func (c *workContext) Done() <-chan struct{} {
	c.catchUp()
	return c.Context.Done()
}

// catchUp waits for an end that is on its way, until it has reached c and the contexts derived from c.
func (c *workContext) catchUp() {
	if c.outer != nil {
		c.outer.catchUp() // parent may be derived from it
	}
	if c.parent.Err() != nil {
		<-c.Context.Done()
		_ = context.Cause(c.Context) // needs the lock that package context holds while it ends the derived contexts
	}
}

// causeFilter is a context whose cause is only its Err, if another job's failure has ended it.
// Otherwise the work would take that failure for its own:
//
//	order-7   sends its charge, and waits for the response
//	order-8   is declined. Its errgroup cancels the context of both with the error of its Do
//	order-7   gets that error from net/http, finds the decline in it, and returns ErrNothingDone
//
// Any other cause stays visible, as a program may read the one that it has set itself.
type causeFilter struct{ context.Context }

// Value hides the cause as context.WithoutCancel does. It must do so before the end too, or else a derived
// context would get the cause directly.
func (c causeFilter) Value(key any) any {
	if cause := context.Cause(c.Context); cause == nil || isAnotherJobs(cause) {
		return context.WithoutCancel(c.Context).Value(key)
	}
	return c.Context.Value(key)
}

// AfterFunc spares the derived context a goroutine that waits.
func (c causeFilter) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(c.Context, f) }

// isAnotherJobs reports whether the cause of a context comes from a call of this package, or from the network.
// A lost claim is the work's own.
func isAnotherJobs(cause error) bool {
	if e, ok := cause.(*Error); ok && e.Is(ErrStaleFence) {
		return false
	}
	return errors.As(cause, new(releasedError)) || errors.As(cause, new(*Error)) ||
		errors.As(cause, new(*net.OpError)) || errors.As(cause, new(*net.DNSError)) || errors.As(cause, new(*url.Error))
}
