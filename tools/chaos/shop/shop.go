//go:build linux

// Package shop has customers buy from a service behind two gateways, while nodes, gateways and the
// service are killed and paused. The payment provider is in this process, and knows every charge. At
// the end, the charges are compared with what the customers were told.
//
// There are three shops, each with a cluster of its own:
//
//	impatient        customers pay again under new keys (impatient.go)
//	oauth-defaults   customers renew their tokens, and the gateways have no settings (oauth.go)
//	oauth-settled    the same with caller-url and settle. The cluster is also restored from backups
package shop

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/internal/wait"
)

// ErrViolated is returned if a customer was treated wrongly.
var ErrViolated = errors.New("a customer has paid wrongly")

// The names of the shops.
const (
	Impatient     = "impatient"
	OAuthDefaults = "oauth-defaults"
	OAuthSettled  = "oauth-settled"
)

const (
	// gatewayLease is short, so that many outcomes become unknown.
	gatewayLease = 2 * time.Second
	// lateWithin is the time in which a request that is still on its way reaches the service.
	lateWithin = 8 * time.Second
	// overtime is how much longer a shop stays open while plan.mustHappen is not fulfilled. It also
	// bounds the wait for the last responses after closing, and for a process to listen.
	overtime = time.Minute
)

// Config describes one run of a shop.
type Config struct {
	Name    string
	Cluster *fault.Cluster
	Dir     string   // for logs, settings and backups
	Service []string // the command line of a process that calls Serve with three more arguments
	Flags   []string // for the gateways
	Length  time.Duration
}

// plan is what differs between the shops.
type plan struct {
	customers int
	// buy has customer i make one purchase. It gives up when ctx ends.
	buy func(ctx context.Context, i int)
	// audit returns a summary, and describes each purchase that went wrong.
	audit func() (summary string, wrong []string)
	// mustHappen says how often some events (site.tally) must happen at least. With fewer, the run
	// has shown nothing.
	mustHappen map[string]int

	backend     http.Handler  // what outlives the service, such as the payment provider
	settings    string        // of the gateways, in YAML
	serviceDown time.Duration // how long the service stays killed or paused at most
	restores    bool          // whether the cluster is restored from backups during the run
}

// Serve runs the service of a shop at addr until the process dies. backend is the address of
// plan.backend.
func Serve(name, addr, backend string) error {
	handler := impatientService("http://" + backend)
	if name != Impatient {
		var err error
		if handler, err = newOAuthService(backend, name == OAuthSettled); err != nil {
			return err
		}
	}
	return (&http.Server{Addr: addr, Handler: handler, ReadHeaderTimeout: lateWithin}).ListenAndServe()
}

// Run has customers buy, and prints what happened.
func Run(ctx context.Context, c Config, out io.Writer) error {
	s := &site{Config: c, count: map[string]int{}}
	var p plan
	switch c.Name {
	case Impatient:
		p = planImpatient(s)
	case OAuthDefaults, OAuthSettled:
		p = planOAuth(s, c.Name == OAuthSettled)
	default:
		return fmt.Errorf("there is no shop %q", c.Name)
	}
	backend := httptest.NewServer(p.backend)
	defer backend.Close()
	defer s.close()
	if err := s.open(ctx, p.settings, backend.Listener.Addr().String()); err != nil {
		return err
	}
	if err := s.runCustomers(ctx, p); err != nil {
		return err
	}
	return s.report(p, out)
}

// runCustomers lets the customers buy while faults are injected. It returns when the last customer
// has left, and late requests have arrived.
//
// A run ends in two steps. When the context open ends, no new purchase or fault begins. When buying
// ends, the customers give up on the purchases in flight.
func (s *site) runCustomers(ctx context.Context, p plan) error {
	buying, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	doorsOpen, closeDoors := context.WithCancel(buying)
	defer closeDoors()
	var all sync.WaitGroup
	for i := range p.customers {
		all.Go(func() {
			for doorsOpen.Err() == nil {
				p.buy(buying, i)
			}
		})
	}
	all.Go(func() { s.injectFaults(doorsOpen, "node", 2*gatewayLease) })
	all.Go(func() { s.injectFaults(doorsOpen, "gateway", 2*gatewayLease) })
	all.Go(func() { s.injectFaults(doorsOpen, "service", p.serviceDown) })
	var restoreErr error
	if p.restores {
		all.Go(func() {
			if restoreErr = s.restoreOften(buying, doorsOpen); restoreErr != nil {
				giveUp(restoreErr)
			}
		})
	}
	_ = wait.For(doorsOpen, s.Length)
	for end := time.Now().Add(overtime); s.missing(p) != "" && time.Now().Before(end) && doorsOpen.Err() == nil; {
		_ = wait.For(doorsOpen, 200*time.Millisecond)
	}
	closeDoors()
	defer time.AfterFunc(overtime, func() { giveUp(nil) }).Stop()
	all.Wait()
	if restoreErr == nil {
		_ = wait.For(ctx, lateWithin)
	}
	return errors.Join(restoreErr, ctx.Err())
}

// missing returns something that has not happened often enough, or "".
func (s *site) missing(p plan) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for what, times := range p.mustHappen {
		if s.count[what] < times {
			return fmt.Sprintf("%q happened %d times, and must %d times", what, s.count[what], times)
		}
	}
	return ""
}

// report prints what happened, and returns the verdict.
func (s *site) report(p plan, out io.Writer) error {
	summary, wrong := p.audit()
	fmt.Fprintf(out, "%s: %s\n", s.Name, summary)
	for _, what := range slices.Sorted(maps.Keys(s.count)) {
		fmt.Fprintf(out, "%7d %s\n", s.count[what], what)
	}
	if len(wrong) > 0 {
		fmt.Fprintln(out, strings.Join(wrong[:min(len(wrong), 5)], "\n"))
		return fmt.Errorf("%w, %d times", ErrViolated, len(wrong))
	}
	if missing := s.missing(p); missing != "" {
		return fmt.Errorf("this run shows nothing: %s", missing)
	}
	fmt.Fprintln(out, "each purchase was charged at most once, and nothing that was cancelled")
	return nil
}

// withPercent returns true with a probability of percent.
func withPercent(percent int) bool { return rand.IntN(100) < percent }

func randomTime(least, most time.Duration) time.Duration { return least + rand.N(most-least) }
