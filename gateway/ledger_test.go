package gateway

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

// ledger is a service that stores what became of its requests, and responds to outcome checks about them at
// /outcome.
type ledger struct {
	t   testing.TB
	url *url.URL

	mu         sync.Mutex
	operations map[string]*entry
	checks     []hit
	mostAsked  int // outcome checks in flight about one operation
	// response, if set, serves outcome checks instead of the ledger. It returns false to let the ledger
	// response.
	response func(w http.ResponseWriter, r *http.Request) bool
	gate     chan struct{} // requests with ?how=held wait until it is closed
	come     chan struct{} // gets a value for each such request
}

// entry is what the ledger stores about an operation.
type entry struct {
	refused int // the highest refused fence
	runs    int
	body    string
	asked   int
}

func startLedger(t testing.TB) *ledger {
	t.Helper()
	l := &ledger{t: t, operations: map[string]*entry{}, gate: make(chan struct{}), come: make(chan struct{}, 64)}
	mux := http.NewServeMux()
	mux.HandleFunc("/outcome", l.outcome)
	mux.HandleFunc("/", l.work)
	server := virtual.NewServer(t, mux)
	l.url, _ = url.Parse(server.URL)
	return l
}

// settling makes the ledger the upstream of a gateway that settles requests: if a response is lost, it
// asks the ledger what became of the request.
func (l *ledger) settling(c *Config) {
	c.Upstreams = []*url.URL{l.url}
	c.Default.Settle = "/outcome"
}

func (l *ledger) entryOf(r *http.Request) (e *entry, fence int) {
	name := r.Header.Get("Onced-Operation")
	if l.operations[name] == nil {
		l.operations[name] = new(entry)
	}
	fence, _ = strconv.Atoi(r.Header.Get("Onced-Fence"))
	return l.operations[name], fence
}

// work does the work of a request, and responds as its query says. With ?how=held it waits for the
// gate first. With lost-after it does the work and breaks the connection, and with fails-after it
// responds with 500. With lost-before and fails-before it does the same without the work.
func (l *ledger) work(w http.ResponseWriter, r *http.Request) {
	how := r.URL.Query().Get("how")
	if how == "held" {
		l.come <- struct{}{}
		holdUntil(l.t, l.gate)
	}
	l.mu.Lock()
	e, fence := l.entryOf(r)
	late := fence <= e.refused
	if !late && !strings.HasSuffix(how, "-before") {
		e.runs++
		e.body = strings.Repeat("x", 10_000) + fmt.Sprint(" run ", e.runs)
	}
	body := e.body
	l.mu.Unlock()
	switch {
	case late:
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusServiceUnavailable)
	case strings.HasPrefix(how, "lost"):
		panic(http.ErrAbortHandler)
	case strings.HasPrefix(how, "fails"):
		l.send(w, http.StatusInternalServerError, "a bug")
	default:
		l.send(w, http.StatusCreated, body)
	}
}

func (l *ledger) send(w http.ResponseWriter, status int, body string) {
	w.Header().Set("Location", "/charges/1")
	w.Header().Set("X-Request-Id", "r1")
	w.Header().Set("Content-Type", "text/plain")
	w.WriteHeader(status)
	_, _ = w.Write([]byte(body))
}

// outcome says what became of an attempt. If the attempt has not begun, it never will.
func (l *ledger) outcome(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	e, fence := l.entryOf(r)
	e.asked++
	l.mostAsked = max(l.mostAsked, e.asked)
	l.checks = append(l.checks, hit{r.Method, r.RequestURI, strconv.FormatInt(r.ContentLength, 10), r.Host, r.Header.Clone()})
	response := l.response
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		e.asked--
		l.mu.Unlock()
	}()
	if response != nil && response(w, r) {
		return
	}
	l.mu.Lock()
	if e.runs == 0 {
		e.refused = max(e.refused, fence)
	}
	runs, body := e.runs, e.body
	l.mu.Unlock()
	w.Header().Set("Onced-Fence", r.Header.Get("Onced-Fence"))
	if runs == 0 {
		w.Header().Set("Onced-Outcome", "none")
		return
	}
	w.Header().Set("Onced-Outcome", "201")
	l.send(w, http.StatusOK, body)
}

// respondWith lets f respond to outcome checks from now on. nil means the ledger.
func (l *ledger) respondWith(f func(w http.ResponseWriter, r *http.Request) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.response = f
}

// says responds to outcome checks with this outcome, and otherwise like the ledger.
func says(outcome string, header ...string) func(w http.ResponseWriter, r *http.Request) bool {
	return func(w http.ResponseWriter, r *http.Request) bool {
		w.Header().Set("Onced-Fence", r.Header.Get("Onced-Fence"))
		w.Header().Set("Onced-Outcome", outcome)
		for i := 0; i < len(header); i += 2 {
			w.Header().Set(header[i], header[i+1])
		}
		_, _ = w.Write([]byte("what the client should have got"))
		return true
	}
}

// wantsRuns checks how often the work of all operations ran.
func (l *ledger) wantsRuns(n int) {
	l.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	runs := 0
	for _, e := range l.operations {
		runs += e.runs
	}
	if runs != n {
		l.t.Errorf("the work was done %d times, want %d", runs, n)
	}
	if l.mostAsked > 1 {
		l.t.Errorf("%d outcome checks about one operation were under way at once", l.mostAsked)
	}
}

func (l *ledger) asks() []hit {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]hit(nil), l.checks...)
}

// mortal is the cluster for a gateway that can die. Once dead is set, the gateway's commands no longer
// reach the cluster.
type mortal struct {
	Cluster
	dead atomic.Bool
}

func (m *mortal) Propose(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	if m.dead.Load() {
		return nil, cluster.ErrUnavailable
	}
	return m.Cluster.Propose(ctx, c)
}
