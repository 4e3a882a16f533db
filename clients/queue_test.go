package clients

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

// testQueue tests the rules under "Concurrency" in README.md. The narrow worker has 2 slots for each
// kind of call, and capacity for 3 calls if some are overdue.
func testQueue(t *testing.T, c *cluster, l language) {
	narrow := l
	narrow.command = []string{l.command[0], l.program(t, "narrow")}
	testFullQueue(t, c, narrow)
	testTimeoutInQueue(t, c, narrow)
	testWaitingClaims(t, c, narrow)
	if l.name != "asyncio" {
		testTurns(t, c, l)
		l.run(t, "slots")
	}
}

// dam is a proxy that holds the requests with "dammed" in their key until it is opened.
type dam struct {
	url  string
	open func()

	mu    sync.Mutex
	tries map[string]int // by path, Prefer header and body
}

func (c *cluster) dam(t *testing.T) *dam {
	opened, node := make(chan struct{}), c.proxy()
	d := &dam{open: sync.OnceFunc(func() { close(opened) }), tries: map[string]int{}}
	d.url = serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the node refuses a broken one
		r.Body = io.NopCloser(bytes.NewReader(body))
		request := fmt.Sprintf("%s %.4s %s", r.URL.Path, r.Header.Get("Prefer"), body)
		d.mu.Lock()
		d.tries[request]++
		d.mu.Unlock()
		if strings.Contains(request, "dammed") {
			<-opened
		}
		node.ServeHTTP(w, r)
	})
	t.Cleanup(d.open)
	return d
}

// seen counts the requests that contain text, without and with their repeats.
func (d *dam) seen(text string) (different, all int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for request, tries := range d.tries {
		if strings.Contains(request, text) {
			different, all = different+1, all+tries
		}
	}
	return different, all
}

func (d *dam) await(t *testing.T, want int, text string) {
	t.Helper()
	if err := eventually.NoError(func() error {
		if _, got := d.seen(text); got < want {
			return fmt.Errorf("%d requests with %q, want %d", got, text, want)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

// testFullQueue: creates and claims get no response, while a job goes on.
func testFullQueue(t *testing.T, c *cluster, l language) {
	d := c.dam(t)
	w, key := l.start(t, c, map[string]any{"nodes": []string{d.url}}), l.name+"-full-"
	running := w.once(key+"running", options{"lease": "9s"}, none)
	running.wants("began 1")
	var creates, jobs []*call
	for n := range 5 {
		creates = append(creates, w.ask("createResource", options{"key": fmt.Sprint(key, n, "dammed")}, n))
	}
	d.await(t, 3, "/create")
	for n := range 3 {
		jobs = append(jobs, w.once(fmt.Sprint(key, n, "dammed-job"), nil, outcome{}))
	}
	d.await(t, 2, "job/claim")
	queued := w.once(key+"queued", options{"lease": "4500ms"}, outcome{})
	d.await(t, 1, "running/renew")
	running.finish(outcome{})
	running.wants("returned null")
	if got, _ := d.seen("dammed"); got != 3+2 {
		t.Errorf("%d calls are in flight, want 3 creates and 2 claims", got)
	}

	opened := time.Now()
	d.open()
	queued.wants("began 1", "returned null")
	if renewals, _ := d.seen("queued/renew"); renewals > 0 && time.Since(opened) < 1500*time.Millisecond {
		t.Error("the time in the queue has counted as a third of the lease")
	}
	for _, create := range creates {
		create.returns()
	}
	for _, job := range jobs {
		job.wants("began 1", "returned null")
	}
}

// testTimeoutInQueue: a call that says that it was not sent is never sent, not even to release its claim.
func testTimeoutInQueue(t *testing.T, c *cluster, l language) {
	d := c.dam(t)
	w := l.start(t, c, map[string]any{"nodes": []string{d.url}, "timeout": "500ms"})
	calls, unsent := map[string]*call{}, map[string][]string{}
	for n := range 30 {
		key := fmt.Sprint(l.name, "-late-", n, "-dammed")
		calls[key+".job"], calls[key+".create"] = w.once(key+".job", nil, none), w.ask("createResource", options{"key": key + ".create"}, n)
	}
	for key, call := range calls {
		e, kind := call.wants("threw Unavailable unavailable"), path.Ext(key)
		if strings.Contains(e.Message, "not sent, because too many calls were waiting") && e.Retryable && (kind == ".job" || e.Key == key) {
			unsent[kind] = append(unsent[kind], key)
		}
	}
	d.open()
	w.end()
	for _, kind := range []string{".job", ".create"} {
		if len(unsent[kind]) == 0 {
			t.Errorf("no %s has timed out in the queue", kind)
		}
		for _, key := range unsent[kind] {
			if sent, _ := d.seen(key); sent > 0 {
				t.Errorf("%s was sent", key)
			}
		}
	}
}

// testWaitingClaims: more jobs run than there are slots, and more claims wait for them.
func testWaitingClaims(t *testing.T, c *cluster, l language) {
	d := c.dam(t)
	w := l.start(t, c, map[string]any{"nodes": []string{d.url}})
	var running, waiting []*call
	for n := range 5 {
		key := fmt.Sprint(l.name, "-awaited-", n)
		running = append(running, w.once(key, nil, none))
		running[n].wants("began 1")
		waiting = append(waiting, w.once(key, nil, none))
		d.await(t, min(n+1, 3), "/claim wait")
	}
	d.await(t, 3, "awaited-4/claim") // it has no slot to wait in, and asks again
	for n := 4; n >= 0; n-- {
		running[n].finish(outcome{"value": n})
		running[n].wants(fmt.Sprint("returned ", n))
		waiting[n].wants(fmt.Sprint("returned ", n))
	}
}

// testTurns runs a program behind a proxy, where the completion of the key "overtaken" overtakes a
// renewal. The work ends when the proxy has that renewal.
func testTurns(t *testing.T, c *cluster, l language) {
	node, renewing, completed := c.proxy(), make(chan struct{}), make(chan struct{})
	renew, complete := sync.OnceFunc(func() { close(renewing) }), sync.OnceFunc(func() { close(completed) })
	defer renew()
	defer complete()
	var working atomic.Bool
	l.run(t, "turns", serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasSuffix(r.URL.Path, "await-renewal"):
			working.Store(true)
			<-renewing
		case strings.HasSuffix(r.URL.Path, "overtaken/renew") && working.Load():
			renew()
			<-completed
		case strings.HasSuffix(r.URL.Path, "overtaken/complete"):
			response := httptest.NewRecorder()
			node.ServeHTTP(response, r)
			complete()
			time.Sleep(lateness) // so that the refusal of the renewal arrives first
			w.WriteHeader(response.Code)
			_, _ = response.Body.WriteTo(w)
			return
		}
		node.ServeHTTP(w, r)
	}))
}
