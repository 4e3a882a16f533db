package clients

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

const (
	outageTime = 35 * time.Second
	// A library's call fails after callTimeout, and its first release after another callLease: both during the
	// outage. It then waits outageLimit for the quorum, so a longer outage may block keys (README.md).
	callTimeout, callLease = 5 * time.Second, 20 * time.Second
	outageLimit            = 90 * time.Second
	// Each caller gets a new key every keyInterval, and has recoveryTime to run them all once the nodes are restarted.
	keyInterval, recoveryTime = 2 * time.Second, 80 * time.Second
	// retryPause is long, since each failed call keeps its library busy for callLease.
	retryPause = 8 * time.Second
)

// TestEveryCallerRecoversFromAnOutage kills two of three nodes under steady traffic from every kind of caller
// (recovery_callers_test.go). No caller is restarted.
func TestEveryCallerRecoversFromAnOutage(t *testing.T) {
	named := strings.Fields(os.Getenv("ONCED_CLIENTS"))
	if len(named) == 0 || testing.Short() {
		t.Skip("scripts/test clients runs this")
	}
	libraries := prepareLibraries(t, named)
	tr := &traffic{runs: map[string]int{}, failing: map[string]error{}}
	site := startSite(t, tr.ran)
	tr.start(t, site.startCallers(libraries, tr.ran))
	tr.requireService(t, "before", time.Now().Add(patience))

	// A leader that dies has granted claims whose responses it never sends. At this low rate that would be rare,
	// so the responses of its last half second are dropped.
	lostAt := time.Now()
	site.toLeader.dropping.Store(true)
	for i := range 6 { // a library sends every third call to the leader
		tr.begin(fmt.Sprint("last-", i))
	}
	time.Sleep(500 * time.Millisecond)
	site.leader.Kill()
	site.follower.Kill()
	site.toLeader.Close()
	time.Sleep(outageTime)
	deadline := time.Now().Add(recoveryTime)
	site.toLeader = startRelay(t, site.toLeader.Addr().String(), site.leader.HTTP)
	site.serve(site.leader, site.follower)
	tr.requireService(t, "after", deadline)
	outage := time.Since(lostAt)
	t.Logf("every caller served again %.1f s after the quorum was lost", outage.Seconds())

	// Traffic goes on meanwhile, as it is what tells a library that the outage is over.
	keys := tr.failingKeys()
	_ = eventually.NoErrorWithin(time.Until(deadline), func() error { return tr.errorOf(keys) }) // judged below
	tr.stop()
	tr.repeatServed(time.Now().Add(15 * time.Second))
	site.countResources(tr.ran)

	tr.mu.Lock()
	defer tr.mu.Unlock()
	for key, n := range tr.runs {
		if n > 1 {
			t.Errorf("%s has run %d times", key, n)
		}
	}
	for _, key := range tr.served {
		if tr.runs[key] == 0 {
			t.Errorf("%s was served, but has not run", key)
		}
	}
	if outage > outageLimit {
		t.Logf("blocked keys are not judged: the outage was stretched past %v, so the libraries may have given up", outageLimit)
		return
	}
	for _, key := range keys {
		if err := tr.failing[key]; err != nil && tr.runs[key] == 0 {
			t.Errorf("%s is blocked, although its work never ran: %v", key, err)
		}
	}
}

// traffic gives callers new keys, and retries each key until it is served. A key is its caller's name, a dot and an id.
type traffic struct {
	callers map[string]caller
	ctx     context.Context
	cancel  context.CancelFunc
	active  sync.WaitGroup

	mu      sync.Mutex
	runs    map[string]int   // how often the work of a key has begun
	failing map[string]error // the last error of each key that is not served yet
	served  []string
}

func (tr *traffic) start(t *testing.T, callers map[string]caller) {
	tr.callers = callers
	tr.ctx, tr.cancel = context.WithCancel(t.Context())
	t.Cleanup(tr.stop)
	tr.active.Go(func() {
		for i := 0; tr.pause(keyInterval); i++ {
			tr.begin(fmt.Sprint(i))
		}
	})
}

// stop ends new keys and retries, and waits for the calls in flight.
func (tr *traffic) stop() {
	tr.cancel()
	tr.active.Wait()
}

// pause waits for d. It returns false after stop.
func (tr *traffic) pause(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-tr.ctx.Done():
		return false
	}
}

// begin gives each caller a new key, and returns the keys.
func (tr *traffic) begin(id string) (keys []string) {
	for name, call := range tr.callers {
		key := name + "." + id
		keys = append(keys, key)
		tr.note(key, errors.New("its first call has not ended"))
		tr.active.Go(func() {
			for {
				err := call(key)
				tr.note(key, err)
				if err == nil || !tr.pause(retryPause) {
					return
				}
			}
		})
	}
	return keys
}

func (tr *traffic) note(key string, err error) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if err != nil {
		tr.failing[key] = err
		return
	}
	delete(tr.failing, key)
	tr.served = append(tr.served, key)
}

func (tr *traffic) ran(key string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.runs[key]++
}

func (tr *traffic) failingKeys() []string {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return slices.Sorted(maps.Keys(tr.failing))
}

// errorOf returns nil if all these keys are served.
func (tr *traffic) errorOf(keys []string) error {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for _, key := range keys {
		if err := tr.failing[key]; err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
	}
	return nil
}

// requireService ends the test unless each caller serves a new key by the deadline.
func (tr *traffic) requireService(t *testing.T, when string, deadline time.Time) {
	t.Helper()
	keys := tr.begin(when)
	if err := eventually.NoErrorWithin(time.Until(deadline), func() error { return tr.errorOf(keys) }); err != nil {
		t.Fatalf("a caller does not serve %s the outage: %v", when, err)
	}
}

// repeatServed sends each served key once more, so that its work runs twice if its result was lost. Call it after stop.
func (tr *traffic) repeatServed(deadline time.Time) {
	for name, call := range tr.callers {
		tr.active.Go(func() {
			for _, key := range tr.served {
				if strings.HasPrefix(key, name+".") && time.Now().Before(deadline) {
					_ = call(key) // only the runs count
				}
			}
		})
	}
	tr.active.Wait()
}
