package gateway

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/tests/virtual"
)

// TestHowLongARetryWaitsForADeadGateway reads the leases of requests in flight.
func TestHowLongARetryWaitsForADeadGateway(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) {
			c.Routes = []Route{
				{Path: "/retry", OnLapse: "retry"},
				{Path: "/soon", OnLapse: "retry", Lease: time.Second},
			}
		})
		wants := map[string]int64{"/block": 5000, "/retry": 15_000, "/soon": 1000}
		g.replaceUpstream(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if lease := g.record(r.URL.Path).Lease; lease != wants[r.URL.Path] {
				t.Errorf("the lease of %s is %d ms, want %d", r.URL.Path, lease, wants[r.URL.Path])
			}
		}))
		for path := range wants {
			g.send(0, post(path, path, "x")).wants(200)
		}
	})
}

// lateRenewals is a claim whose renewals take effect 2 s late.
type lateRenewals struct {
	holder.Keys
	t       *testing.T
	expires time.Time
	renewed int
}

func (l *lateRenewals) Lease() (length, left time.Duration) { return defaults.Lease, defaults.Lease }

func (l *lateRenewals) Renew(context.Context) error {
	time.Sleep(2 * time.Second)
	if late := time.Since(l.expires); late >= 0 {
		l.t.Errorf("a renewal came %v after the lease had expired", late)
	}
	l.expires = time.Now().Add(defaults.Lease)
	l.renewed++
	return nil
}

func TestRenewalsMayBeTwoSecondsLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &lateRenewals{t: t, expires: time.Now().Add(defaults.Lease)}
		end, err := holder.Hold(t.Context(), l, func(err error) { t.Errorf("the work was ended: %v", err) })
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		end()
		if l.renewed < 20 {
			t.Errorf("the lease was renewed %d times in a minute", l.renewed)
		}
	})
}
