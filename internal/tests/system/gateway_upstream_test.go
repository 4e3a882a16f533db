package system

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

const upstreamRoutes = `
routes:
  - path: /never
    timeout: 5s # begins before the request is sent, so it must outlast a stall
  - path: /slow
    lease: 3s
  - path: /large
    max-response: 32KiB
`

func TestWhateverTheUpstreamDoesItIsHitOnceAndTheRecordSaysWhatCameOfIt(t *testing.T) {
	t.Parallel()
	g := startGated(t, 3, upstreamRoutes)
	for _, c := range []struct {
		path          string
		status        int    // status of the first response
		first, replay string // bodies, or types of problems
		state         string
	}{
		{"/responses", 201, "run 1 of /responses", "", "completed"},
		{"/hints", 201, "run 1 of /hints", "", "completed"},
		{"/trailers", 201, "run 1 of /trailers", "", "completed"},
		{"/longer-than-it-says", 200, "run ", "", "completed"}, // the length says where a response ends
		{"/shorter-than-it-says", 504, "outcome-unknown", "outcome-unknown", "unknown"},
		{"/breaks-before", 504, "outcome-unknown", "outcome-unknown", "unknown"},
		{"/breaks-in-the-middle", 504, "outcome-unknown", "outcome-unknown", "unknown"},
		{"/no-status", 504, "outcome-unknown", "outcome-unknown", "unknown"},
		{"/never", 504, "outcome-unknown", "outcome-unknown", "unknown"},
	} {
		t.Run(c.path[1:], func(t *testing.T) {
			first, again := g.send(0, c.path, c.path), g.send(1, c.path, c.path)
			first.t, again.t = t, t
			if c.state == "completed" {
				first.wantsFirst(c.status, c.first)
				again.wantsReplay(c.status, c.first)
			} else {
				first.wantsProblem(c.status, c.first)
				again.wantsProblem(http.StatusConflict, c.replay)
			}
			g.ranAs(2, c.path, c.state, 1, 1)
		})
	}
	// No log line contains anything of a response, not even those of net/http.
	for _, p := range g.nodes {
		for line := range strings.Lines(p.Log.String()) {
			if !strings.HasPrefix(line, "time=") || strings.Contains(line, "longer-than") {
				t.Errorf("%s logged %q", p.ID, line)
			}
		}
	}
}

// After a restart of the upstream, old connections to it are dead.
func TestAnUpstreamThatStartsAgainUnderLoadRunsNoKeyTwice(t *testing.T) {
	t.Parallel()
	g := startGated(t, 1, "")
	for round := range 5 {
		var keys []string
		for i := range 8 {
			keys = append(keys, fmt.Sprintf("k-%d-%d", round, i))
		}
		var busy []<-chan *reply
		for _, key := range keys {
			busy = append(busy, g.sending(0, fmt.Sprintf("/held/%d", round), key))
		}
		for _, key := range keys {
			g.awaitHits(key, 1)
		}
		g.up.open(fmt.Sprintf("/held/%d", round))
		for i, b := range busy {
			(<-b).wantsFirst(http.StatusCreated, "run 1 of "+keys[i])
		}
		g.up.Kill()
		g.up.start()
	}
	g.send(0, "/responses", "last").wantsFirst(http.StatusCreated, "run 1 of last")
}

func TestWhatStreamsFlowsToTheFirstClientAsItComes(t *testing.T) {
	t.Parallel()
	g := startGated(t, 3, upstreamRoutes)
	for _, c := range []struct{ path, early, rest string }{
		{"/events", "data: one\n\n", "data: two\n\n"},
		{"/large", strings.Repeat("x", 64<<10), "run 1 of /large"},
	} {
		t.Run(c.path[1:], func(t *testing.T) {
			res, err := g.begin(t.Context(), 0, c.path, c.path)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			early := make([]byte, len(c.early))
			if _, err := io.ReadFull(res.Body, early); err != nil || string(early) != c.early {
				t.Fatalf("it began with %d bytes, %v", len(early), err)
			}
			// The record is written before the first byte is sent, and says that no body is kept.
			g.ranAs(1, c.path, "completed", 1, 1)
			again := g.send(2, c.path, c.path)
			again.t = t
			again.wantsProblem(http.StatusGone, "response-not-kept")
			g.up.open(c.path)
			if rest, err := io.ReadAll(res.Body); err != nil || string(rest) != c.rest {
				t.Errorf("it ended with %q, %v", rest, err)
			}
			if res.Header.Get("Idempotency-Key") != c.path || res.Header.Get("Idempotency-TTL") == "" {
				t.Errorf("the response is not marked as recorded: %v", res.Header)
			}
		})
	}
	// A body that arrives in chunks is kept if it is not too long.
	first := g.sending(0, "/chunks", "/chunks")
	g.awaitHits("/chunks", 1)
	g.up.open("/chunks")
	(<-first).wantsFirst(http.StatusOK, "run 1 of /chunks, and done")
	g.send(1, "/chunks", "/chunks").wantsReplay(http.StatusOK, "run 1 of /chunks, and done")
	g.ranAs(2, "/chunks", "completed", 1, 1)
}

// dial opens a raw connection to the gateway of node i.
func (g *gated) dial(i int) (net.Conn, *bufio.Reader) {
	g.t.Helper()
	conn, err := net.Dial("tcp", g.addrs[i])
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
		g.t.Fatal(err)
	}
	return conn, bufio.NewReader(conn)
}

func TestRequestsWithoutOneExtentAreRefusedAndReachNoUpstream(t *testing.T) {
	t.Parallel()
	g := startGated(t, 1, "")
	const head = "POST /responses HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\n"
	for name, c := range map[string]struct {
		request string
		status  int
	}{
		"two lengths":          {head + "Content-Length: 5\r\nContent-Length: 6\r\n\r\norder", 400},
		"no host":              {"POST /responses HTTP/1.1\r\nIdempotency-Key: k\r\nContent-Length: 5\r\n\r\norder", 400},
		"two hosts":            {"POST /responses HTTP/1.1\r\nHost: x\r\nHost: y\r\nIdempotency-Key: k\r\nContent-Length: 5\r\n\r\norder", 400},
		"a path without slash": {"POST responses HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nContent-Length: 5\r\n\r\norder", 400},
		"an opaque target":     {"POST mailto:a HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nContent-Length: 5\r\n\r\norder", 400},
		"a very long path":     {"POST /" + strings.Repeat("a", 40<<10) + " HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nContent-Length: 5\r\n\r\norder", 431},
	} {
		t.Run(name, func(t *testing.T) {
			conn, in := g.dial(0)
			fmt.Fprint(conn, c.request)
			res, err := http.ReadResponse(in, nil)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if res.StatusCode != c.status {
				t.Errorf("%d %v, want %d", res.StatusCode, res.Header, c.status)
			}
		})
	}
	if hits := g.up.hits(""); len(hits) > 0 {
		t.Errorf("the upstream saw %+v", hits)
	}
	if rec := g.record(0, "k"); rec.State != "" {
		t.Errorf("it was claimed: %+v", rec)
	}
}

func TestHeadersAreSpeltOnTheWireAsTheyAreDocumented(t *testing.T) {
	t.Parallel()
	g := startGated(t, 1, "")
	for range 2 {
		conn, in := g.dial(0)
		fmt.Fprint(conn, "POST /responses HTTP/1.1\r\nHost: x\r\nIdempotency-Key: \"k\"\r\nContent-Length: 5\r\nConnection: close\r\n\r\norder")
		response, err := io.ReadAll(in)
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"\r\nIdempotency-TTL: 86", "\r\nIdempotency-Key: \"k\"\r\n"} {
			if !strings.Contains(string(response), want) {
				t.Errorf("there is no %q in %q", want, response)
			}
		}
	}
	// An absolute target contains the host, but only its path counts.
	conn, in := g.dial(0)
	fmt.Fprint(conn, "POST http://shop.example.com/responses?a=1 HTTP/1.1\r\nHost: x\r\nIdempotency-Key: abs\r\nContent-Length: 5\r\n\r\norder")
	res, err := http.ReadResponse(in, nil)
	if err != nil || res.StatusCode != http.StatusCreated {
		t.Fatalf("an absolute target: %v, %v", res, err)
	}
	if hits := g.up.hits("abs"); len(hits) != 1 || hits[0].Path != "/responses" {
		t.Errorf("the upstream saw %+v", hits)
	}
}
