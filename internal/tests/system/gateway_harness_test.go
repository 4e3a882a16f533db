package system

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

// upstreamBinary is the program of the upstream, built once for all tests.
var upstreamBinary = process.Program("upstream", "build", "internal/tests/system", "./testdata/upstream")

// upstreamProcess is a service in its own process; see testdata/upstream.
type upstreamProcess struct {
	process.Process
	t      *testing.T
	addr   string
	client *http.Client // client for its control requests
}

func startUpstream(t *testing.T) *upstreamProcess {
	t.Helper()
	return startUpstreamOn(t, nil, "127.0.0.1:0", client)
}

func startUpstreamOn(t *testing.T, host machine, addr string, client *http.Client) *upstreamProcess {
	t.Helper()
	u := &upstreamProcess{t: t, addr: addr, client: client}
	u.Host = host
	u.EndWith(t, "the upstream")
	u.start()
	return u
}

// start starts it. Later starts use the same address.
func (u *upstreamProcess) start() {
	u.t.Helper()
	u.addr = startListening(u.t, &u.Process, exec.Command(built(u.t, upstreamBinary), u.addr))
}

// startListening starts a program that prints its address, and returns that.
func startListening(t *testing.T, p *process.Process, cmd *exec.Cmd) (addr string) {
	t.Helper()
	var out process.Log
	cmd.Stdout = &out
	if err := p.Start(cmd); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, cmd.Path+" to say where it listens", func() bool { return strings.Contains(out.String(), "\n") })
	addr, _, _ = strings.Cut(out.String(), "\n")
	return addr
}

// hit is one request as it reached the upstream.
type hit struct{ Method, Path, Key, Fence, Attempt, Body string }

func (u *upstreamProcess) control(method, path string) []byte {
	u.t.Helper()
	r, err := http.NewRequest(method, "http://"+u.addr+"/control/"+path, nil)
	if err != nil {
		u.t.Fatal(err)
	}
	res, err := u.client.Do(r)
	if err != nil {
		u.t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		u.t.Fatalf("ask the upstream for %s: %d, %v", path, res.StatusCode, err)
	}
	return b
}

// open lets the requests that are held at a path continue, now and later.
func (u *upstreamProcess) open(path string) {
	u.t.Helper()
	u.control(http.MethodPost, "open?path="+url.QueryEscape(path))
}

// hits returns the requests with this key, or all if key is "".
func (u *upstreamProcess) hits(key string) (hits []hit) {
	u.t.Helper()
	var all []hit
	if err := json.Unmarshal(u.control(http.MethodGet, "hits"), &all); err != nil {
		u.t.Fatal(err)
	}
	for _, h := range all {
		if key == "" || h.Key == key {
			hits = append(hits, h)
		}
	}
	return hits
}

// gated is a cluster of real processes, each with a gateway, and a real upstream.
type gated struct {
	*processes
	up    *upstreamProcess
	addrs []string // the addresses of the gateways, by node
}

// These flags are key scopes. Every release knows byAuthorization, under which those up to 0.19.0 accept guests too.
const (
	withGuests      = "--gateway-namespace=optional-authorization"
	byAuthorization = "--gateway-namespace=authorization"
)

const randomKey = "8e03978e-40d5-43e8-bc93-6894a57f9324"

// startGated starts n nodes with the given routes and flags.
func startGated(t *testing.T, n int, routes string, flags ...string) *gated {
	t.Helper()
	g := &gated{up: startUpstream(t)}
	g.processes = newProcesses(t, n, g.flags(routes, append(flags, withGuests)...)...)
	for i, p := range g.nodes {
		g.addrs = append(g.addrs, freeAddr(t))
		p.Flags = []string{"--gateway-addr", g.addrs[i]}
		g.start(i)
	}
	g.awaitReady()
	return g
}

// flags are for every node.
func (g *gated) flags(routes string, flags ...string) []string {
	g.up.t.Helper()
	config := filepath.Join(g.up.t.TempDir(), "onced.yaml")
	if err := os.WriteFile(config, []byte(routes), 0o600); err != nil {
		g.up.t.Fatal(err)
	}
	return append([]string{"--config", config, "--upstream", "http://" + g.up.addr}, flags...)
}

// reply is the response that a client of the gateway got.
type reply struct {
	t      *testing.T
	status int
	header http.Header
	body   string
	err    error // there was no complete response
}

// send sends a POST with the key through the gateway of node i.
func (g *gated) send(i int, path, key string, header ...string) *reply {
	g.t.Helper()
	return g.sendWithin(g.t.Context(), i, path, key, header...)
}

func (g *gated) sendWithin(ctx context.Context, i int, path, key string, header ...string) *reply {
	g.t.Helper()
	return g.read(g.begin(ctx, i, path, key, header...))
}

// read reads the rest of a response.
func (g *gated) read(res *http.Response, err error) *reply {
	if err != nil {
		return &reply{t: g.t, err: err}
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return &reply{t: g.t, status: res.StatusCode, header: res.Header, body: string(body), err: err}
}

// begin sends a POST, and returns when the header of the response has arrived.
func (g *gated) begin(ctx context.Context, i int, path, key string, header ...string) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+g.addrs[i]+path, strings.NewReader("order"))
	if err != nil {
		return nil, err
	}
	r.GetBody = nil // a client that resends requests would hide errors
	r.Header.Set("Idempotency-Key", key)
	for at := 0; at < len(header); at += 2 {
		r.Header.Add(header[at], header[at+1])
	}
	return g.client.Do(r)
}

// sending sends a POST in the background, and repeats it if the cluster was unavailable. The
// channel gets the response.
func (g *gated) sending(i int, path, key string) <-chan *reply {
	done := make(chan *reply, 1)
	go func() {
		var r *reply
		_ = eventually.NoError(func() error { // the caller checks the last response
			if r = g.send(i, path, key); r.is(http.StatusServiceUnavailable, "unavailable") {
				return errors.New("unavailable")
			}
			return nil
		})
		done <- r
	}()
	return done
}

// holding sends a POST to a path that is held, and returns when the upstream has the request.
func (g *gated) holding(i int, path, key string) <-chan *reply {
	g.t.Helper()
	done := g.sending(i, path, key)
	g.awaitHits(key, 1)
	return done
}

func (g *gated) awaitHits(key string, n int) []hit {
	g.t.Helper()
	var hits []hit
	eventually.True(g.t, fmt.Sprintf("the upstream to see key %s %d times", key, n), func() bool {
		hits = g.up.hits(key)
		return len(hits) >= n
	})
	return hits
}

// until repeats a request to node i while the key is in progress or there is no leader. It returns
// the first other response.
func (g *gated) until(i int, path, key string) (last *reply) {
	g.t.Helper()
	eventually.True(g.t, "another response than in-progress", func() bool {
		last = g.send(i, path, key)
		if last.is(http.StatusConflict, "in-progress") {
			if after, err := strconv.Atoi(last.header.Get("Retry-After")); err != nil || after < 1 {
				g.t.Errorf("in progress with Retry-After %q", last.header.Get("Retry-After"))
			}
			return false
		}
		return !last.is(http.StatusServiceUnavailable, "unavailable")
	})
	return last
}

func (a *reply) is(status int, slug string) bool {
	return a.err == nil && a.status == status && strings.Contains(a.body, `"type":"urn:onced:`+slug+`"`)
}

func (a *reply) wantsProblem(status int, slug string) {
	a.t.Helper()
	if !a.is(status, slug) {
		a.t.Fatalf("the client saw %d %s, %v; want %d %s", a.status, a.body, a.err, status, slug)
	}
}

// wantsFirst checks that this is the upstream's own response, marked as recorded.
func (a *reply) wantsFirst(status int, body string) {
	a.t.Helper()
	a.wants(status, body)
	if a.header.Get("Idempotent-Replayed") != "" {
		a.t.Errorf("the first response says that it is a replay: %v", a.header)
	}
}

func (a *reply) wantsReplay(status int, body string) {
	a.t.Helper()
	a.wants(status, body)
	if a.header.Get("Idempotent-Replayed") != "true" {
		a.t.Errorf("the replay does not say so: %v", a.header)
	}
	for _, name := range []string{"Set-Cookie", "X-Hop", "Connection", "Trailer"} {
		if got := a.header.Values(name); got != nil {
			a.t.Errorf("the replay has %s: %q", name, got)
		}
	}
	if links := strings.Join(a.header.Values("Link"), "|"); status == http.StatusCreated && links != "<a>; rel=x|<b>; rel=y" {
		a.t.Errorf("the replay has Link %q", links)
	}
}

func (a *reply) wants(status int, body string) {
	a.t.Helper()
	if a.err != nil || a.status != status || a.body != body {
		a.t.Fatalf("the client saw %d %q, %v; want %d %q", a.status, a.body, a.err, status, body)
	}
	if ttl, err := strconv.Atoi(a.header.Get("Idempotency-TTL")); err != nil || ttl <= 0 {
		a.t.Errorf("Idempotency-TTL is %q", a.header.Get("Idempotency-TTL"))
	}
}

// held is the record of a key, as in the Key API.
type held struct {
	State          string `json:"state"`
	Fence          uint64 `json:"fence"`
	Attempt        int    `json:"attempt"`
	CreatedAt      string `json:"created_at"`
	LeaseExpiresAt string `json:"lease_expires_at"`
	Response       *struct {
		Status int    `json:"status"`
		Body   string `json:"body"`
	} `json:"response"`
}

// record returns the record of a key from node i. Its state is "" if there is none, or it cannot be
// read.
func (g *gated) record(i int, key string) (h held) {
	g.t.Helper()
	eventually.True(g.t, "a quorum to read "+key, func() bool {
		status, body, err := g.get(i, "/v1/keys/"+url.PathEscape(key))
		if err == nil && status == http.StatusOK {
			if err := json.Unmarshal(body, &h); err != nil {
				g.t.Fatalf("record of %s: %v in %s", key, err, body)
			}
		}
		return status != http.StatusServiceUnavailable
	})
	return h
}

func (g *gated) awaitState(i int, key, state string) (h held) {
	g.t.Helper()
	eventually.True(g.t, "key "+key+" to be "+state, func() bool {
		h = g.record(i, key)
		return h.State == state
	})
	return h
}

// ranAs checks that the upstream got the request n times, and that the last time matches the
// record.
func (g *gated) ranAs(i int, key, state string, attempt, hits int) {
	g.t.Helper()
	rec, seen := g.record(i, key), g.up.hits(key)
	if rec.State != state || rec.Attempt != attempt || len(seen) != hits {
		g.t.Fatalf("record of %s is %+v, and the upstream saw %+v; want it %s by attempt %d, and %d hits", key, rec, seen, state, attempt, hits)
	}
	last := seen[hits-1]
	want := hit{http.MethodPost, last.Path, key, strconv.FormatUint(rec.Fence, 10), strconv.Itoa(attempt), "order"}
	if last != want {
		g.t.Errorf("the upstream saw %+v, want %+v", last, want)
	}
}
