package importer

import (
	"context"
	"errors"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
)

// longestOverload is how long a record waits for an overloaded cluster.
const longestOverload = 15 * time.Minute

// storePatiently is store, but outlasts an overload, which the import itself may cause. The library gives up
// within --timeout. But nodes that refuse new keys for 2 s or more are working, and will have capacity later.
// The wait ends with running.
func (c *Cluster) storePatiently(ctx, running context.Context, r record, o *Outcome) error {
	for began := time.Now(); ; {
		err := c.store(ctx, r, o)
		e, ok := errors.AsType[*client.Error](err)
		if !ok || e.Code() != client.ErrOverloaded || e.RetryAfter < protocol.MinOverloadPause || time.Since(began)+e.RetryAfter > longestOverload {
			return err
		}
		c.overloaded.Store(true)
		if !holder.Sleep(running, e.RetryAfter) {
			return err
		}
	}
}

// watchOverload says once why the import has slowed down.
func (r *report) watchOverload() {
	if !r.saidOverload && r.Cluster.overloaded.Load() {
		r.saidOverload = true
		r.say("The cluster is overloaded, so the import slows down. A record waits for up to %.0f minutes.", longestOverload.Minutes())
	}
}
