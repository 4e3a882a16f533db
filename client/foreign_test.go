package client_test

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

// Every call goes first to an address that leads to another program.
func TestOnlyOncedIsBelieved(t *testing.T) {
	t.Parallel()
	for name, h := range map[string]http.HandlerFunc{
		"200":         say(200, `{"status":"ok"}`),
		"201":         say(201, `{"id":"7"}`),
		"other lists": say(200, `{"resources":[{"name":"pods"}],"keys":[{"kty":"RSA"}]}`),
		"202":         say(202, `{"resources":[],"keys":[]}`),
		"302":         say(302, "", "Location: /login"),
		"401":         say(401, "log in"),
		"404":         say(404, "no such page"),
	} {
		virtual.Run(t, name, func(t *testing.T) {
			other, ctx, key, calls := serveBad(t, h), patient(t), rand.Text(), int64(0)
			c := &caller{t, ctx, dial(t, []string{other.URL, nodeOf(t)})}
			next := func() *caller {
				calls++
				c.c.BeginAtFirstNode()
				return c
			}
			id := next().created(1, client.CreateOptions{}).ID
			if got, err := next().c.GetResource(ctx, id); err != nil || string(got.Data) != "1" {
				t.Errorf("get: %+v, %v", got, err)
			}
			if page, err := next().c.ListResources(ctx, client.ListResourcesOptions{}); err != nil || len(page.Resources) == 0 || page.Resources[0].ID == "" {
				t.Errorf("list resources: %+v, %v", page, err)
			}
			c.ok("delete", next().c.DeleteResource(ctx, id))
			_, err := next().c.GetResource(ctx, id)
			c.refused("get after the delete", err, client.ErrNotFound)

			fence := next().granted(key, client.ClaimOptions{}).Fence
			if until, err := next().c.Renew(ctx, key, fence, time.Minute); err != nil || until.IsZero() {
				t.Errorf("renew: %v, %v", until, err)
			}
			if page, err := next().c.List(ctx, client.ListOptions{Prefix: key}); err != nil || len(page.Records) != 1 {
				t.Errorf("list keys: %+v, %v", page, err)
			}
			c.ok("release", next().c.Release(ctx, key, fence))
			if record, err := next().c.Cancel(ctx, key, client.CancelOptions{}); err != nil || record.State != client.Cancelled {
				t.Errorf("cancel: %+v, %v", record, err)
			}
			if n := other.asked.Load(); n < calls {
				t.Errorf("the other program got %d of %d calls", n, calls)
			}
		})
	}
}

func TestAForeignRefusalIsReportedWithItsAddress(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		for ambiguous, h := range map[bool]http.HandlerFunc{false: say(403, "no"), true: breakOff} {
			proxy, other := serveBad(t, say(404, "no such page")), serveBad(t, h)
			c := dial(t, []string{proxy.URL, other.URL, virtual.Addr(t)})
			c.BeginAtFirstNode()
			_, err := c.CreateResource(patient(t), 1, client.CreateOptions{})
			e, ok := errors.AsType[*client.Error](err)
			if !ok || e.Type != "about:blank" || e.Status != 404 || e.Retryable || e.Ambiguous != ambiguous || !strings.Contains(e.Error(), proxy.URL) {
				t.Errorf("the error is %#v", err)
			}
			if a, b := proxy.asked.Load(), other.asked.Load(); a != 1 || b != 1 {
				t.Errorf("the addresses got %d and %d requests", a, b)
			}
		}
	})
}

// The call ends during its second try at the only node that runs. A proxy's 404 does not end it sooner.
func TestTheErrorIsWhatANodeLastSaid(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		for _, problem := range []string{unavailable, overloaded} {
			ctx, cancel := context.WithCancel(patient(t))
			defer cancel()
			var responded atomic.Bool
			node := serveBad(t, func(w http.ResponseWriter, r *http.Request) {
				if responded.Swap(true) {
					cancel()
					panic(http.ErrAbortHandler)
				}
				say(503, problem)(w, r)
			})
			c := dial(t, []string{serveBad(t, say(404, "")).URL, node.URL, virtual.Addr(t)})
			c.BeginAtFirstNode()
			_, err := c.CreateResource(ctx, 1, client.CreateOptions{})
			e, ok := errors.AsType[*client.Error](err)
			if !ok || e.Detail != "d" || !e.Ambiguous || !errors.Is(err, client.ErrUnavailable) || !errors.Is(err, context.Canceled) {
				t.Errorf("the error is %#v", err)
			}
		}
	})
}

func TestTheErrorNamesAProxysStatusAfterASilentLastTry(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := dial(t, []string{serveBad(t, say(502, "")).URL, serveBad(t, neverResponds).URL}, func(cfg *client.Config) { cfg.Timeout = time.Second })
		c.BeginAtFirstNode()
		if _, err := c.GetResource(t.Context(), "r"); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "(502)") {
			t.Errorf("the error is %v", err)
		}
	})
}

// The node's Retry-After is beyond the deadline, so the proxy's 502 is the last try.
func TestAProxysOutageCountsBesideAnOverloadedNode(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		node, proxy := serveBad(t, say(503, overloaded, "Retry-After: 3600")), serveBad(t, say(502, ""))
		c := dial(t, []string{node.URL, proxy.URL})
		c.BeginAtFirstNode()
		_, err := c.CreateResource(patient(t), 1, client.CreateOptions{})
		if !errors.Is(err, client.ErrOverloaded) || !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("the error is %#v", err)
		}
	})
}

// By chance, 90 clients miss one of three nodes less than once in 10^15 runs.
func TestNewClientsBeginAtAnyNode(t *testing.T) {
	nodes := []*bad{serveBad(t, say(204, "")), serveBad(t, say(204, "")), serveBad(t, say(204, ""))}
	for range 90 {
		if err := dial(t, []string{nodes[0].URL, nodes[1].URL, nodes[2].URL}).Release(patient(t), "k", 1); err != nil {
			t.Fatal(err)
		}
	}
	for i, n := range nodes {
		if n.asked.Load() == 0 {
			t.Errorf("node %d got no call", i+1)
		}
	}
}
