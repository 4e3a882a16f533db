package simulation

import (
	"testing"
	"time"
)

// A repeated grant holds from the first call of the attempt, not from the call that got
// the response.
func TestARepeatedGrantStandsFromTheFirstCallOfTheAttempt(t *testing.T) {
	const s = time.Second
	granted := func(begin time.Duration, repeated bool) *call {
		return &call{
			verb: "claim", key: "k", attempt: "a", lease: 10 * s, begin: begin, end: begin + s,
			response: &response{status: 201}, record: record{Fence: 7, Repeated: repeated},
		}
	}
	lost := &call{verb: "claim", key: "k", attempt: "a", lease: 10 * s, begin: s, end: 2 * s}
	stranger := &call{verb: "claim", key: "k", attempt: "b", lease: 10 * s, begin: 0, end: 2 * s}
	for _, c := range []struct {
		name  string
		calls []*call
		until time.Duration
	}{
		{"a response at once", []*call{granted(3*s, false)}, 13 * s},
		{"a response from another node", []*call{lost, stranger, granted(3*s, true)}, 11 * s},
		{"a new grant", []*call{lost, granted(3*s, false)}, 13 * s},
		{"both kinds of response", []*call{lost, granted(3*s, true), granted(4*s, false)}, 14 * s},
	} {
		all := grants(c.calls)
		if len(all) != 1 || all[0].leaseEnd != c.until {
			t.Errorf("%s: %d grants, the first until %v, want one until %v", c.name, len(all), all[0].leaseEnd, c.until)
		}
	}
}
