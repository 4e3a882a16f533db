package remote

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// createToken creates a token in the cluster, and returns its text.
func (m *testNode) createToken(name string, role fsm.Role) string {
	m.t.Helper()
	text := fsm.TokenText(name, "secret")
	o, _, err := m.node.ChangeToken(m.t.Context(), &fsm.Command{Kind: fsm.Kind_CREATE_TOKEN, Token: &fsm.Token{
		Id: name, Name: name, Namespace: name, Role: role, Secrets: []*fsm.Secret{{Digest: fsm.SecretDigest(text)}},
	}})
	if err != nil || o.Code != fsm.Code_OK {
		m.t.Fatalf("create token: %v, %v", o, err)
	}
	return text
}

// startSecure starts a node that uses TLS and refuses callers without a token. It also returns the
// output of `onced cert ca`.
func startSecure(t *testing.T, via transport, tune ...func(*testNode)) (*testNode, *cert.File) {
	t.Helper()
	file, err := cert.New(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	whole, err := file.Encode()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "onced.pem")
	if err := os.WriteFile(path, whole, 0o600); err != nil {
		t.Fatal(err)
	}
	trusted, err := cert.Parse(file.Trusted())
	if err != nil {
		t.Fatal(err)
	}
	nodes := startNodes(t, 1, via, func(m *testNode) {
		keeper, err := cert.Open(cert.Config{File: path, Node: m.cfg.NodeID, Log: testLog(t)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(keeper.Close)
		m.secure = func(c net.Conn) *cert.Conn { return keeper.ClientConn("api", c) }
		m.api.Closed, m.api.IsOperator = true, keeper.IsOperator
		for _, f := range tune {
			f(m)
		}
	})
	return nodes[0], trusted
}

func TestAGatewayNeedsAToken(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		node, trusted := startSecure(t, viaRequests)
		shop, beside := node.createToken("shop", fsm.Role_CLIENT), node.createToken("beside", fsm.Role_GATEWAY)
		var renewed atomic.Pointer[string]
		renewed.Store(&shop)
		c := connect(t, []*testNode{node}, func(cfg *Config) {
			cfg.File, cfg.Token = trusted, shop
			cfg.Renew = func() (*cert.File, string, error) { return trusted, *renewed.Load(), nil }
		})
		eventually.True(t, "the gateway to be refused", func() bool { return strings.Contains(c.Ready().Error(), "--role gateway") })
		renewed.Store(&beside)
		c.begin(t, "k", fsm.Code_GRANTED)

		holder := func(text string) string {
			t.Helper()
			token, err := c.Authenticate(t.Context(), text)
			if err != nil {
				t.Fatal(err)
			}
			return token.GetNamespace() + token.GetRole().String()
		}
		if got := holder(shop); got != "shopCLIENT" {
			t.Errorf("the token is that of %q", got)
		}
		if got := holder("onced_shop_other"); got != "ROLE_NONE" {
			t.Errorf("a text that is no token is that of %q", got)
		}
		if o, _, err := node.node.ChangeToken(t.Context(), &fsm.Command{Kind: fsm.Kind_REVOKE_TOKEN, Token: &fsm.Token{Id: "shop"}}); err != nil || o.Code != fsm.Code_OK {
			t.Fatalf("revoke: %v, %v", o, err)
		}
		eventually.True(t, "the revoked token to be refused", func() bool { return holder(shop) == "ROLE_NONE" })
	})
}

func TestCredentialsAreKeptWhileNodesAreNotReady(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, nil)
		var checks, renewed atomic.Int64
		nodes[0].put(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			checks.Add(1)
			w.WriteHeader(http.StatusServiceUnavailable)
		})
		connect(t, nodes, func(cfg *Config) {
			cfg.Renew = func() (*cert.File, string, error) { renewed.Add(1); return nil, "", nil }
		})
		eventually.True(t, "some checks", func() bool { return checks.Load() > 2 })
		if n := renewed.Load(); n > 0 {
			t.Errorf("they were read again %d times", n)
		}
	})
}

// TestANodeThatRefusesTheTokenIsAskedOnceASecond: a revoked token stays in the file for a while.
func TestANodeThatRefusesTheTokenIsAskedOnceASecond(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, nil)
		const old, renewed = "onced_old_1", "onced_new_1"
		var token atomic.Pointer[string]
		token.Store(new(old))
		checks := make(chan time.Time, 1000)
		nodes[0].put(func(w http.ResponseWriter, r *http.Request, handler http.Handler) {
			if r.Header.Get("Authorization") == "Bearer "+renewed {
				r.Header.Del("Authorization")
				handler.ServeHTTP(w, r)
				return
			}
			checks <- time.Now()
			protocol.Unauthenticated.Write(w)
		})
		c := connect(t, nodes, func(cfg *Config) {
			cfg.Token = old
			cfg.Renew = func() (*cert.File, string, error) { return nil, *token.Load(), nil }
		})
		began := <-checks
		for range 3 {
			<-checks
		}
		if took := (<-checks).Sub(began); took < checkInterval {
			t.Errorf("it was asked 5 times within %v", took)
		}
		token.Store(new(renewed))
		eventually.True(t, "the new token to be accepted", func() bool { return c.Ready() == nil })
	})
}

func TestPlainTextAndTLSAreToldApart(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		secure, trusted := startSecure(t, viaRequests)
		plain := startNodes(t, 1, viaRequests, nil)
		inPlain := connect(t, []*testNode{secure}, nil)
		eventually.True(t, "the port to ask for TLS", func() bool { return strings.Contains(inPlain.Ready().Error(), "this port speaks TLS") })
		overTLS := connect(t, plain, func(cfg *Config) { cfg.File = trusted })
		eventually.True(t, "the port to have none", func() bool { return strings.Contains(overTLS.Ready().Error(), "it does not use TLS") })
	})
}

func TestANameStandsForAllItsAddresses(t *testing.T) {
	t.Parallel()
	var response atomic.Pointer[[]string]
	c := &Cluster{Tasks: holder.NewTasks(), log: testLog(t), cfg: Config{lookup: func(context.Context, string) ([]string, error) {
		if response.Load() == nil {
			return nil, errors.New("no such host")
		}
		return *response.Load(), nil
	}}}
	var known []string
	for _, step := range []struct{ now, want []string }{
		{nil, nil},
		{[]string{"10.0.0.1", "10.0.0.2", "::1"}, []string{"10.0.0.1:1", "10.0.0.2:1", "[::1]:1"}},
		{[]string{"10.0.0.3", "10.0.0.2", "10.0.0.1"}, []string{"10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"}},
		{nil, []string{"10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"}},
	} {
		response.Store(nil)
		if step.now != nil {
			response.Store(&step.now)
		}
		if known = c.lookUp("nodes", "1", known); !slices.Equal(known, step.want) {
			t.Errorf("after the response %v it has %v, want %v", step.now, known, step.want)
		}
	}
}

func TestANodeIsFoundByItsName(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 1, viaRequests, nil)
		c := connect(t, nodes, func(cfg *Config) {
			_, port, _ := net.SplitHostPort(nodes[0].addr)
			cfg.Nodes = []string{net.JoinHostPort("nodes.test", port), nodes[0].addr}
			cfg.lookup = func(context.Context, string) ([]string, error) { return []string{"127.0.0.1"}, nil }
		})
		c.begin(t, "k", fsm.Code_GRANTED)
		if n := len(*c.nodes.Load()); n != 1 {
			t.Errorf("two names of one node are %d nodes", n)
		}
	})
}

func TestClusterTimeIsNeverTakenToBeBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clock{startedAt: time.Now()}
		ahead := int64(5_000) // the clock of the cluster, at first
		hear := func(before, after time.Duration) {
			asked := time.Now()
			time.Sleep(before)
			said := time.Since(c.startedAt).Milliseconds() + ahead
			time.Sleep(after)
			c.update(said, asked)
		}
		wants := func(off int64) {
			t.Helper()
			if got := c.at(time.Now()) - time.Since(c.startedAt).Milliseconds() - ahead; got != off {
				t.Errorf("cluster time is taken to be %d ms ahead of what it is, want %d", got, off)
			}
		}
		hear(300*time.Millisecond, 100*time.Millisecond)
		wants(300) // as if the response had taken no time
		hear(10*time.Millisecond, 10*time.Millisecond)
		wants(10)
		hear(time.Second, time.Second)
		wants(10)
		ahead += 60_000 // the clocks of a majority were changed
		hear(20*time.Millisecond, 5*time.Millisecond)
		wants(20)
		ahead -= 60_000
		hear(20*time.Millisecond, 5*time.Millisecond)
		wants(20)
		ahead += 50
		hear(20*time.Second, time.Millisecond) // a claim that has waited for another attempt
		wants(-30)
		hear(20*time.Millisecond, 5*time.Millisecond)
		wants(20)
	})
}
