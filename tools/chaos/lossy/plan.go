package lossy

import (
	"fmt"
	"net/http"
	"time"
)

// Plan chooses the creates that lose their first 201. The first creates meet every kind of loss, so that a
// short program is tested too:
//
//	create          its 201 is lost by                              that finds
//	1               a closed connection; if Thorough, after 1.1 s   the time in the key or the data
//	2               a 504; if Thorough, after 1.1 s                 no retry after a balancer's error
//	3, if Thorough  a closed connection, and an outage of the node  a new key for each node; no failover
//	4, if Thorough  silence                                         a new key, or no retry, after a timeout
//	5, if Thorough  a node's 503                                    a new key, or no retry, after a 503
//	11, 21, 31 …    a 504 and a closed connection in turn, at once
//
// A closed connection is not enough: some HTTP libraries then repeat the request by themselves,
// so only a status reaches the program's own retry loop.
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
	// ThoroughTakes is the time that the five losses may take, with some left for the retries.
	ThoroughTakes = 30 * time.Second
)

// loss is one way to lose a response.
type loss struct {
	after  time.Duration // unless the client hangs up earlier
	status int           // 503, 504 or noResponse
	outage bool
}

// noResponse is the status of a loss that closes the connection.
const noResponse = 0

// String says what replaces the 201 if the client does not hang up.
func (l *loss) String() string {
	text := "a closed connection"
	if l.status != noResponse {
		text = fmt.Sprint("a ", l.status)
	}
	if l.after > 0 {
		text = fmt.Sprintf("%g s of silence, and then %s", l.after.Seconds(), text)
	}
	if l.outage {
		text += fmt.Sprintf(", and that node failed this key for %g s", Outage.Seconds())
	}
	return text
}

// lossOf returns the loss of the nth create, or nil.
func (p Plan) lossOf(n int) *loss {
	switch {
	case n == 1 && p.Thorough:
		return &loss{after: nextSecond, status: noResponse}
	case n == 2 && p.Thorough:
		return &loss{after: nextSecond, status: http.StatusGatewayTimeout}
	case n == 3 && p.Thorough:
		return &loss{status: noResponse, outage: true}
	case n == 4 && p.Thorough:
		return &loss{after: Silence, status: http.StatusGatewayTimeout}
	case n == 5 && p.Thorough:
		return &loss{status: http.StatusServiceUnavailable}
	case n == 2, n%20 == 11:
		return &loss{status: http.StatusGatewayTimeout}
	case n%20 == 1:
		return &loss{status: noResponse}
	}
	return nil
}
