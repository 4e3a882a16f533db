package client_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

// afterConnectionsFail returns a client with idle connections to each of some addresses. Requests on
// those connections get fail. New connections lead to the test's node.
func afterConnectionsFail(t *testing.T, addresses int, fail http.HandlerFunc, change ...func(*client.Config)) *client.Client {
	type isOld struct{}
	var failing atomic.Bool
	var urls []string
	node := proxyToNode(t)
	for range addresses {
		s := virtual.NewUnstartedServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if time.Sleep(time.Millisecond); failing.Load() && r.Context().Value(isOld{}) == true {
				fail(w, r)
			} else {
				node.ServeHTTP(w, r)
			}
		}))
		s.Config.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
			return context.WithValue(ctx, isOld{}, !failing.Load())
		}
		s.Start()
		urls = append(urls, s.URL)
	}
	c := dial(t, urls, change...)
	var all sync.WaitGroup
	for range 60 {
		all.Go(func() { _ = listWithin(c, time.Second) })
	}
	all.Wait()
	failing.Store(true)
	return c
}

func listWithin(c *client.Client, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := c.ListResources(ctx, client.ListResourcesOptions{})
	return err
}

// countsCloses is the transport of a program's own HTTPClient.
type countsCloses struct {
	http.RoundTripper
	closes int
}

func (c *countsCloses) CloseIdleConnections()  { c.closes++ }
func (c *countsCloses) use(cfg *client.Config) { cfg.HTTPClient = &http.Client{Transport: c} }

func TestACallLeavesTheConnectionsThatGet503(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		refuse := say(http.StatusServiceUnavailable, "")
		if err := listWithin(afterConnectionsFail(t, 1, refuse), time.Second); err != nil {
			t.Error(err)
		}
		own := &countsCloses{RoundTripper: virtual.Transport(t)}
		if err := listWithin(afterConnectionsFail(t, 1, refuse, own.use), time.Second); err != nil || own.closes > 0 {
			t.Errorf("with HTTPClient: %v, and its pool was closed %d times", err, own.closes)
		}
	})
}

func TestForgottenConnectionsCostOneTry(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		if err := listWithin(afterConnectionsFail(t, 3, neverResponds), 6*time.Second); err != nil {
			t.Error(err)
		}
		c := afterConnectionsFail(t, 1, neverResponds)
		if first, second := listWithin(c, time.Second), listWithin(c, time.Second); first == nil || second != nil {
			t.Errorf("calls that end before NodeTimeout: %v, and then %v", first, second)
		}
		own := &countsCloses{RoundTripper: virtual.Transport(t)}
		if _ = listWithin(afterConnectionsFail(t, 1, neverResponds, own.use), 6*time.Second); own.closes > 0 {
			t.Error("the pool of HTTPClient was closed")
		}
	})
}

func TestAHandshakeOutlivesTheDeadlineOfItsCall(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := virtual.NewUnstartedServer(t, proxyToNode(t))
		s.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			time.Sleep(600 * time.Millisecond)
			return nil, nil
		}}
		s.StartTLS()
		roots := x509.NewCertPool()
		roots.AddCert(s.Certificate())
		c := dial(t, []string{s.URL}, func(cfg *client.Config) { cfg.RootCAs = roots })
		if first, second := listWithin(c, 400*time.Millisecond), listWithin(c, 400*time.Millisecond); first == nil || second != nil {
			t.Errorf("the first call: %v, the second: %v", first, second)
		}
		time.Sleep(time.Second) // the second handshake ends
	})
}

func TestHandshakesWithAHungNodeDoNotPileUp(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var open atomic.Int64
		s := virtual.NewUnstartedServer(t, http.NotFoundHandler())
		s.Config.ErrorLog = log.New(io.Discard, "", 0)
		s.TLS = &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			open.Add(1)
			defer open.Add(-1)
			_, _ = io.Copy(io.Discard, hello.Conn) // until the client closes it
			return nil, io.EOF
		}}
		s.StartTLS()
		c := dial(t, []string{s.URL})
		for range 400 {
			go listWithin(c, 300*time.Millisecond)
			time.Sleep(10 * time.Millisecond)
		}
		if n := open.Load(); n < 20 || n > 200 {
			t.Errorf("%d handshakes are open for 30 calls in flight", n)
		}
		time.Sleep(10 * time.Second) // they all end
	})
}

func TestOnlyTLSKeepsTheAddressOfANameThatIsGone(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		for _, secure := range []bool{false, true} {
			s := virtual.NewUnstartedServer(t, proxyToNode(t))
			var roots *x509.CertPool
			if secure {
				s.StartTLS()
				roots = x509.NewCertPool() // a call that finds the address ends at the handshake
			} else {
				s.Start()
			}
			c := dial(t, []string{strings.Replace(s.URL, "127.0.0.1", "n1.test", 1)}, func(cfg *client.Config) { cfg.RootCAs = roots })
			c.NeverPause()
			var failure atomic.Pointer[net.DNSError]
			c.SetLookup(func(context.Context, string) ([]string, error) {
				if err := failure.Load(); err != nil {
					time.Sleep(30 * time.Millisecond) // the name server asks another one
					return nil, err
				}
				return []string{"127.0.0.1"}, nil
			})
			for _, dns := range []*net.DNSError{nil, {Err: "server misbehaving"}, {Err: "no such host", IsNotFound: true}} {
				failure.Store(dns)
				c.CloseIdleConnections()
				err := listWithin(c, time.Second)
				if _, noAddress := errors.AsType[*net.DNSError](err); noAddress != (!secure && dns != nil && dns.IsNotFound) {
					t.Errorf("TLS %t, the name server says %v: %v", secure, dns, err)
				}
				time.Sleep(time.Second) // the look-up ends
			}
		}
	})
}

func ended() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

func TestShutdownWaitsForAnOutcomeThatIsNotRecorded(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var away atomic.Bool
		c := dialOwn(t, func(cfg *client.Config) {
			cfg.Timeout = time.Second
			cfg.HTTPClient = &http.Client{Transport: unplugged{&away, virtual.Transport(t)}}
		})
		err := c.Do(patient(t), "shutdown-pending", func(context.Context, client.Claim) error {
			away.Store(true)
			return nil
		})
		if !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Fatal(err)
		}
		if err := c.Shutdown(ended()); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "1 outcomes") {
			t.Errorf("while the cluster is away: %v", err)
		}
		away.Store(false)
		if err := c.Shutdown(patient(t)); err != nil {
			t.Fatal(err)
		}
		if record, err := c.Get(patient(t), "shutdown-pending", client.Linearizable); err != nil || record.State != client.Completed {
			t.Errorf("after Shutdown the record is %+v, %v", record, err)
		}
	})
}

// unplugged sends no request while away is set.
type unplugged struct {
	away *atomic.Bool
	next http.RoundTripper
}

func (u unplugged) RoundTrip(r *http.Request) (*http.Response, error) {
	if u.away.Load() {
		return nil, errors.New("the network is down")
	}
	return u.next.RoundTrip(r)
}

func TestShutdownLetsWorkEndAndThenRefusesMore(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		s := serveOn(t, c, func(w http.ResponseWriter, r *http.Request) {
			if err := c.Shutdown(ended()); err == nil {
				t.Error("Shutdown did not wait for the handler")
			}
			if err := c.Do(r.Context(), "shutdown-inner", returning(nil)); err != nil {
				t.Errorf("the handler's own call: %v", err)
			}
			created(w, r)
		}, func(cfg *client.MiddlewareConfig) {
			// The background calls of Settle must end too: TestMain looks for goroutines.
			cfg.Route, cfg.Settle = "shutdown", func(context.Context, client.Claim) (*client.Response, error) { return nil, nil }
		})
		s.post("shutdown-1", "a").is(201, "order a", false)
		if err := c.Shutdown(patient(t)); err != nil {
			t.Fatal(err)
		}
		s.post("shutdown-2", "a").refused(503, client.ErrUnavailable)
		if _, ran, err := once(t, c, "shutdown-3", "", nil, client.DoOptions{}); ran || !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("after Shutdown the work ran: %t, %v", ran, err)
		}
		s.ran(1)
	})
}
