package respond

import (
	"errors"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

// The claims have a lease of 15 s.
func TestAClaimIsAskedForAgainAfterAsLongAsItHasStood(t *testing.T) {
	const begun, lease = 1_000_000, 15_000
	for name, c := range map[string]struct {
		attempt              uint32
		since, renewed, want int64 // since the first claim, and since the last renewal, in ms
	}{
		"just begun":            {1, 0, 0, 1},
		"a second":              {1, 1_999, 1_999, 1},
		"some seconds":          {1, 4_000, 4_000, 4},
		"renewed":               {1, 9_000, 4_000, 9},
		"longer than its lease": {1, 60_000, 3_500, 12},
		"about to lapse":        {1, 14_900, 14_900, 1},
		"a later attempt":       {2, 3_600_000, 3_000, 3},
	} {
		now := int64(begun) + c.since
		r := &fsm.Record{State: fsm.State_CLAIMED, Attempt: c.attempt, CreatedAt: begun, Lease: lease, LeaseExpiresAt: now - c.renewed + lease}
		var p *protocol.Problem
		if err := ProblemOfOutcome(&fsm.Outcome{Code: fsm.Code_IN_FLIGHT, Record: r, Time: now}); !errors.As(err, &p) || p.RetryAfter != c.want {
			t.Errorf("%s: got %v, Retry-After %d, want %d", name, err, p.RetryAfter, c.want)
		}
	}
}
