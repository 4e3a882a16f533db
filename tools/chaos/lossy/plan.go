package lossy

import "time"

// Plan chooses the creates that lose their first 201. The first creates meet every kind of loss, so that a
// short program is tested too:
//
//	create          its 201 is lost by                              that finds
//	1               a closed connection; if Thorough, after 1.1 s   the time in the key or the data
//	2               a 504; if Thorough, after 1.1 s                 no retry after a balancer's error
//	3, if Thorough  a closed connection, and an outage of the node  a new key for each node; no failover
//	4, if Thorough  silence                                         a new key, or no retry, after a timeout
//	11, 21, 31 …    a 504 and a closed connection in turn, at once
//
// Both endings are needed: some HTTP libraries repeat a request by themselves when its connection closes,
// so only the 504 reaches the program's own retry loop.
type Plan struct {
	// Thorough allows losses that take time. Even the first two would fail a correct test that has
	// a deadline of 2 s.
	Thorough bool
}

const (
	// nextSecond is a delay after which the client's clock shows another second.
	nextSecond = 1100 * time.Millisecond
	// Outage is how long a node fails the key of the third create. It outlasts the retries that an HTTP
	// library makes at one URL, but not the 10 s for which the manual tells clients to retry.
	Outage = 5 * time.Second
	// Silence is how long the fourth create waits for its 504. The manual suggests a timeout of 15 s.
	Silence = 20 * time.Second
	// ThoroughTakes is the time that the four losses may take, with some left for the retries.
	ThoroughTakes = 30 * time.Second
)

// loss is one way to lose a response.
type loss struct {
	after  time.Duration // unless the client hangs up earlier
	as504  bool          // otherwise the connection is closed
	outage bool
}

// lossOf returns the loss of the nth create, or nil.
func (p Plan) lossOf(n int) *loss {
	switch {
	case n <= 2 && !p.Thorough:
		return &loss{as504: n == 2}
	case n <= 2:
		return &loss{after: nextSecond, as504: n == 2}
	case n == 3 && p.Thorough:
		return &loss{outage: true}
	case n == 4 && p.Thorough:
		return &loss{after: Silence, as504: true}
	case n%10 == 1:
		return &loss{as504: n%20 == 11}
	}
	return nil
}
