package clients

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
)

// patience is the time limit of every wait. A test that reaches it has failed.
const patience = time.Minute

// execute runs a command in a directory, and returns its output.
func execute(dir string, env []string, command ...string) (string, error) {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	var said strings.Builder
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s%s", strings.Join(command, " "), err, out, &said)
	}
	return string(out), nil
}

// together runs functions at the same time, and fails if one does.
func together(t *testing.T, all ...func() error) {
	t.Helper()
	errs := make(chan error)
	for _, f := range all {
		go func() { errs <- f() }()
	}
	for range all {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
	if t.Failed() {
		t.FailNow()
	}
}

// cluster is three nodes that scripts/cluster runs.
type cluster struct {
	dir    string
	env    []string
	nodes  []string
	config map[string]any // of clients
}

func (c *cluster) script(args ...string) error {
	_, err := execute("..", c.env, append([]string{"scripts/cluster"}, args...)...)
	return err
}

// onced runs a command as an operator.
func (c *cluster) onced(args ...string) (string, error) {
	return execute("..", append(c.env, "ONCED_TLS="+c.dir+"/onced.pem", "ONCED_ADDR="+strings.Join(c.nodes, ",")), append([]string{"bin/onced"}, args...)...)
}

// layOut finds ports for a cluster.
func layOut(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{dir: filepath.Join(t.TempDir(), "cluster")}
	base, err := loopback.Ports(10)
	if err != nil {
		t.Fatal(err)
	}
	c.env = []string{"ONCED_CLUSTER_DIR=" + c.dir, "ONCED_UPSTREAM=",
		fmt.Sprintf("ONCED_HTTP_BASE=%d", base), fmt.Sprintf("ONCED_RAFT_BASE=%d", base+3), fmt.Sprintf("ONCED_GATEWAY_BASE=%d", base+6)}
	for i := range 3 {
		c.nodes = append(c.nodes, fmt.Sprintf("127.0.0.1:%d", base+1+i))
	}
	c.config = map[string]any{"nodes": c.nodes}
	t.Cleanup(func() {
		if err := c.script("down", "--wipe"); err != nil {
			t.Error(err)
		}
	})
	return c
}

// fault is a fault of the first `times` calls of one kind.
type fault struct {
	kind  int
	times int
}

const (
	requestLost = iota
	responseLost
	respondLate    // by lateness
	responseHeld   // until the client gives up the try
	notFound       // by a proxy that is being reloaded
	anotherProgram // responds with 200 and 201 in turn
)

const lateness = 500 * time.Millisecond

// always is for faults that last until they are mended.
const always = math.MaxInt

// faulty returns the address of a proxy for a node. Calls such as "claim" have faults there until
// mend is called.
func (c *cluster) faulty(t *testing.T, faults map[string]fault) (addr string, mend func()) {
	var mu sync.Mutex
	var foreign atomic.Int64
	has := func(r *http.Request, kind int) bool {
		mu.Lock()
		defer mu.Unlock()
		call := path.Base(r.URL.Path)
		f := faults[call]
		if f.kind != kind || f.times == 0 {
			return false
		}
		faults[call] = fault{kind, f.times - 1}
		return true
	}
	proxy := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: c.nodes[0]}) },
		ModifyResponse: func(r *http.Response) error {
			if has(r.Request, responseLost) {
				return errors.New("the response is lost")
			}
			if has(r.Request, respondLate) {
				time.Sleep(lateness)
			}
			if has(r.Request, responseHeld) {
				<-r.Request.Context().Done()
			}
			return nil
		},
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if has(r, requestLost) {
			panic(http.ErrAbortHandler)
		}
		if has(r, anotherProgram) {
			w.WriteHeader(http.StatusOK + int(foreign.Add(1)%2))
			_, _ = io.WriteString(w, `{"status":"ok"}`)
			return
		}
		if has(r, notFound) {
			http.NotFound(w, r)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String(), func() {
		mu.Lock()
		defer mu.Unlock()
		clear(faults)
	}
}

// isProbe reports whether a client has sent r by itself, to see whether a node hangs or has restarted.
func isProbe(r *http.Request) bool { return r.URL.Path == "/livez" || r.URL.Path == "/readyz" }

// proxy passes requests on to a node.
func (c *cluster) proxy() http.Handler {
	return &httputil.ReverseProxy{
		Rewrite:      func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: c.nodes[0]}) },
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
}

// withoutKeepAlive returns the address of a proxy for a node, where each request needs a new connection.
func (c *cluster) withoutKeepAlive(t *testing.T) string {
	s := httptest.NewUnstartedServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(&url.URL{Scheme: "http", Host: c.nodes[0]})
	}})
	s.Config.SetKeepAlivesEnabled(false)
	s.Start()
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// leaderless returns the address of a proxy for a node. It refuses the first request of each call
// like a node without a leader.
func (c *cluster) leaderless(t *testing.T) string {
	var asked sync.Map
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: c.nodes[0]})
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, again := asked.LoadOrStore(path.Base(r.URL.Path), true); again {
			proxy.ServeHTTP(w, r)
		} else {
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, `{"type":"urn:onced:unavailable","detail":"no majority","retryable":true}`)
		}
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// language says how to run the worker of a client.
type language struct {
	name    string
	dir     string // where the client is installed
	env     []string
	command []string
	bundled []string // options that load the client like a bundler
	config  map[string]any
}

// program copies a program of testdata next to the installed client, and returns its file's name.
func (l language) program(t *testing.T, name string) string {
	t.Helper()
	ext := filepath.Ext(l.command[1])
	source, err := os.ReadFile("testdata/" + name + ext)
	if err != nil {
		t.Fatal(err)
	}
	file := name + "-" + l.name + ext // python and asyncio share their directory
	if err := os.WriteFile(filepath.Join(l.dir, file), source, 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// run runs a program that checks its results itself, and returns its output. It may open 1,024 files.
func (l language) run(t *testing.T, name string, args ...string) string {
	t.Helper()
	ctx, stop := context.WithTimeout(t.Context(), 3*patience)
	defer stop()
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", `ulimit -n 1024 && exec "$@"`, "sh", l.command[0], l.program(t, name)}, args...)...)
	cmd.Dir, cmd.Env = l.dir, append(os.Environ(), l.env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%s, %s %q: %v\n%s", l.name, name, args, err, out)
		return ""
	}
	return string(out)
}

// outcome is the outcome of the work. It returns the value, or a misfit that cannot be stored, or
// it fails, or has done nothing.
type outcome map[string]any

type options map[string]any

// worker is a process that makes calls through a client.
type worker struct {
	t   *testing.T
	cmd *exec.Cmd

	mu    sync.Mutex
	in    io.WriteCloser
	calls []*call
	read  chan struct{}   // closed after its last event
	log   strings.Builder // its standard error
}

// end lets the process end by itself, and returns its standard error.
func (w *worker) end() string {
	w.t.Helper()
	w.in.Close()
	select {
	case <-w.read:
	case <-time.After(patience):
		w.t.Error("the process does not end")
		_ = w.cmd.Process.Kill()
	}
	_ = w.cmd.Wait() // its status does not matter
	return w.log.String()
}

// call is one call of once.
type call struct {
	w      *worker
	id     int
	events chan event
}

// event is a report of a worker about a call.
type event struct {
	ID, Fence, Attempt         int
	Event                      string
	SameAs                     string // with "began": the earlier operation
	Value                      any
	Name, Code, Message, Cause string
	Retryable, Replayed        bool
	Key, Operation, State      string // of the earlier call, with SameRequest, and so is CreatedAt
	CreatedAt                  time.Time
	ResourceID, Field          string // with DuplicateResource
}

func (e event) String() string {
	switch e.Event {
	case "began":
		return fmt.Sprintf("began %d", e.Attempt)
	case "returned":
		return "returned " + encode(e.Value)
	case "threw":
		return strings.TrimSpace("threw " + e.Name + " " + e.Code)
	}
	return e.Event
}

func encode(v any) string {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return string(b)
}

// start starts a worker for a cluster. config overrides the settings of the cluster.
func (l language) start(t *testing.T, c *cluster, config map[string]any) *worker {
	t.Helper()
	all := map[string]any{}
	for _, settings := range []map[string]any{c.config, l.config, config} {
		maps.Copy(all, settings)
	}
	cmd := exec.Command(l.command[0], append(l.command[1:len(l.command):len(l.command)], encode(all))...)
	w := &worker{t: t, cmd: cmd, read: make(chan struct{})}
	cmd.Dir, cmd.Env, cmd.Stderr = l.dir, append(os.Environ(), l.env...), &w.log
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w.in = in
	go func() {
		defer close(w.read)
		for lines := json.NewDecoder(out); ; {
			var e event
			if lines.Decode(&e) != nil { // it has ended
				return
			}
			w.mu.Lock()
			c := w.calls[e.ID]
			w.mu.Unlock()
			c.events <- e
		}
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-w.read
		_ = cmd.Wait() // it was killed, or waited for
		if t.Failed() {
			t.Log(w.log.String())
		}
	})
	return w
}

func (w *worker) send(step map[string]any) {
	if _, err := fmt.Fprintln(w.in, encode(step)); err != nil {
		w.t.Error(err)
	}
}

// once begins a call. Without an outcome, its work runs until finish.
func (w *worker) once(key string, o options, does outcome) *call {
	w.mu.Lock()
	defer w.mu.Unlock()
	c := &call{w: w, id: len(w.calls), events: make(chan event, 10)}
	w.calls = append(w.calls, c)
	if o == nil {
		o = options{}
	}
	w.send(map[string]any{"id": c.id, "key": key, "options": o, "then": does})
	return c
}

// finish ends the work of the call.
func (c *call) finish(does outcome) {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	c.w.send(map[string]any{"id": c.id, "then": does})
}

// next returns the next event.
func (c *call) next() event {
	select {
	case e := <-c.events:
		return e
	case <-time.After(patience):
		return event{Event: "nothing"}
	}
}

// wants checks the next events, and returns the last one.
func (c *call) wants(reports ...string) (e event) {
	c.w.t.Helper()
	for _, want := range reports {
		e = c.next()
		if got := e.String(); got != want {
			c.w.t.Errorf("call %d: got %.300s, want %.300s; %s", c.id, got, want, e.Message)
		}
	}
	return e
}
