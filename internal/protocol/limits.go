package protocol

import "time"

const (
	// IdleTimeout is how long an unused connection of a client stays open. Load balancers close
	// theirs after a minute. This time is longer, as we must not close a connection while a load
	// balancer sends a request on it.
	IdleTimeout = 75 * time.Second
	// WriteTimeout is how long a client may take to read a piece of its response. Otherwise a client
	// that does not read would hold memory, and count as a request in flight, for ever.
	WriteTimeout = 30 * time.Second
)
