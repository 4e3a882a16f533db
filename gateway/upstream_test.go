package gateway

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/gateway/upstream"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// TestOneUpstreamOfFourIsEnough sends a request each second for a minute, while three upstreams
// refuse connections. The fourth is busy, so the gateway prefers the others whenever it may try
// them.
func TestOneUpstreamOfFourIsEnough(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, nil)
		us := g.gateways[0].upstreams
		us.Instances[0].Pool.Busy.Add(1)
		var mu sync.Mutex
		dialled := map[string]int{}
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			mu.Lock()
			dialled[addr]++
			mu.Unlock()
			return virtual.DialContext(ctx, network, addr)
		}
		for range 3 {
			down := g.downInstance()
			down.Pool.Dial = dial
			us.Instances = append(us.Instances, down)
		}
		for i := range 60 {
			g.send(0, post("/x", fmt.Sprintf("k%d", i), "x")).wants(200).first()
			time.Sleep(time.Second)
		}
		mu.Lock()
		for _, down := range us.Instances[1:] {
			// After 0, 2, 6, 14, 30 and 46 s.
			if n := dialled[down.URL.Host]; n != 6 {
				t.Errorf("an upstream that was down for a minute was tried %d times, want 6", n)
			}
		}
		mu.Unlock()

		// An upstream that is back gets requests after its pause. Its next pause is short again.
		back := us.Instances[1]
		l, err := virtual.Listen(back.URL.Host)
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
		defer server.Close() // if the test fails
		served := make(chan error, 1)
		go func() { served <- server.Serve(l) }()
		time.Sleep(upstream.LongestPause)
		g.send(0, post("/x", "back", "x")).wants(200).wantsBody("")
		server.Close()
		<-served
		time.Sleep(time.Second) // the gateway sees that its connection has ended
		now := time.Now()
		g.send(0, post("/x", "down-again", "x")).wants(200).first()
		if pause := time.Duration(back.Outage.Until.Load() - now.UnixNano()); pause != upstream.ShortestPause {
			t.Errorf("an upstream that was back is avoided for %v, want %v", pause, upstream.ShortestPause)
		}
	})
}

// TestTheNextUpstreamGetsTheSamePath: the first one refuses the connection.
func TestTheNextUpstreamGetsTheSamePath(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		server := virtual.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.URL.Path) }))
		at, err := url.Parse(server.URL + "/api")
		if err != nil {
			t.Fatal(err)
		}
		us := upstream.New(upstream.Config{URLs: []*url.URL{at, at}, IdleTimeout: time.Minute, Dial: virtual.DialContext})
		defer us.Close()
		us.Instances[0].Pool.Busy.Add(1) // so the other one is asked first
		us.Instances[1].Pool.Dial = func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("refused") }
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "/charges", nil)
		res, err := us.Send(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if path, _ := io.ReadAll(res.Body); string(path) != "/api/charges" {
			t.Errorf("it got %s", path)
		}
	})
}

// lateConn hides that the other side has closed the connection, as a busy machine may do.
type lateConn struct {
	*net.TCPConn
	ended atomic.Bool // by the other side
	open  context.Context
	close context.CancelFunc
}

func (c *lateConn) Read(b []byte) (int, error) {
	n, err := c.TCPConn.Read(b)
	if err != nil {
		c.ended.Store(true)
		<-c.open.Done()
	}
	return n, err
}

func (c *lateConn) Close() error {
	c.close()
	return c.TCPConn.Close()
}

// TestNothingIsSentOnAConnectionThatHasEnded: the service closes each connection after its response,
// without announcing it.
func TestNothingIsSentOnAConnectionThatHasEnded(t *testing.T) {
	t.Parallel()
	g := startTCPRig(t, func(c *Config) { c.IdleTimeout = time.Hour })
	g.replaceUpstream(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		fmt.Fprint(conn, "HTTP/1.1 201 Created\r\nContent-Length: 2\r\n\r\nok")
		conn.Close()
	}))
	var last atomic.Pointer[lateConn]
	service := g.gateways[0].upstreams.Instances[0].Pool
	service.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		late := &lateConn{TCPConn: conn.(*net.TCPConn)}
		late.open, late.close = context.WithCancel(t.Context())
		last.Store(late)
		return late, nil
	}
	for _, key := range []string{"k1", "k2", "", "k3", ""} { // without a key, the body is streamed
		g.send(0, post("/x", key, "x")).wants(201).first().wantsBody("ok")
		// net/http may close it itself, if it was slow to finish the request.
		eventually.True(t, "the connection to have ended and rested", func() bool {
			return last.Load().ended.Load() && service.Idle() > 0 || last.Load().open.Err() != nil
		})
	}
}

// TestAConnectionRestsAfterAResponse: the service responds with the client's port.
func TestAConnectionRestsAfterAResponse(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.IdleTimeout = time.Hour })
		g.replaceUpstream(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RemoteAddr) }))
		get := func() string { return g.send(0, call{method: http.MethodGet, path: "/x"}).wants(200).body }
		used := map[string]bool{}
		for range 3 {
			used[get()] = true
		}
		if len(used) != 3 {
			t.Errorf("%d connections were used for 3 requests in a row", len(used))
		}
		time.Sleep(21 * time.Millisecond)
		if !used[get()] {
			t.Error("no connection is used again after its rest")
		}
	})
}

// TestAClientThatHangsUpLeavesTheUpstreamReachable cancels a GET that was sent on a reused connection.
func TestAClientThatHangsUpLeavesTheUpstreamReachable(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		arrived := make(chan struct{})
		server := virtual.NewServer(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				arrived <- struct{}{}
				<-r.Context().Done()
			}
		}))
		at, err := url.Parse(server.URL)
		if err != nil {
			t.Fatal(err)
		}
		us := upstream.New(upstream.Config{URLs: []*url.URL{at}, IdleTimeout: time.Minute, Dial: virtual.DialContext})
		defer us.Close()
		get := func(ctx context.Context, path string) error {
			r, _ := http.NewRequestWithContext(ctx, http.MethodGet, path, nil)
			res, err := us.Send(r)
			if err == nil {
				res.Body.Close()
			}
			return err
		}
		if err := get(t.Context(), "/"); err != nil {
			t.Fatal(err)
		}
		eventually.True(t, "the connection to rest", func() bool { return us.Instances[0].Pool.Idle() > 0 })
		ctx, cancel := context.WithCancel(t.Context())
		go func() { holdUntil(t, arrived); cancel() }()
		if err := get(ctx, "/slow"); !errors.Is(err, context.Canceled) {
			t.Errorf("the cancelled request returns %v", err)
		}
		if us.Instances[0].Outage.Until.Load() != 0 {
			t.Error("the upstream is avoided")
		}
	})
}

// TestADialThatIsCutOffHasSentNothing: so the key is free.
func TestADialThatIsCutOffHasSentNothing(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		us := upstream.New(upstream.Config{URLs: []*url.URL{{Scheme: "http", Host: "127.0.0.1"}}, IdleTimeout: time.Minute})
		defer us.Close()
		us.Instances[0].Pool.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "/", nil)
		_, err := us.Send(r)
		if !errors.Is(err, upstream.ErrUnreachable) {
			t.Errorf("it returns %v", err)
		}
	})
}
