package client_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/released"
)

func TestACreateReplacesAResource(t *testing.T) {
	onBothPaths(t, inVirtualTime(func(t *testing.T, p createPath) {
		c := p.dial(t, []string{startNodes(t, 1, api.Config{}, "event+seat")[0].url})
		hold, order := c.created(Ticket{"hold", "gala", "A7"}, client.CreateOptions{}), Ticket{"order", "gala", "A7"}
		first := c.created(order, client.CreateOptions{Replaces: hold.ID})
		if again := c.created(order, client.CreateOptions{Key: first.Key, Replaces: hold.ID}); !again.Replayed || again.ID != first.ID {
			t.Errorf("the original is %+v, and the retry %+v", first, again)
		}
		for _, replayed := range []bool{false, true} {
			_, err := c.c.CreateResource(c.ctx, order, client.CreateOptions{Key: "rival", Replaces: hold.ID})
			if e := c.refused("a second replace", err, client.ErrResourceGone); e.ResourceID != hold.ID || e.Replayed != replayed || e.Ambiguous {
				t.Errorf("the error is %#v", e)
			}
		}
		_, err := c.c.CreateResource(c.ctx, order, client.CreateOptions{Replaces: "A7"})
		c.refused("no id", err, client.ErrBadRequest)
	}))
}

func TestEveryCallShowsTheEndOfAResource(t *testing.T) {
	onBothPaths(t, inVirtualTime(func(t *testing.T, p createPath) {
		c := p.dial(t, []string{startNodes(t, 1, api.Config{}, "seat")[0].url})
		hold, o := Ticket{"hold", "gala", "A7"}, client.CreateOptions{Key: "k", ExpiresIn: 5 * time.Second}
		created := c.created(hold, o)
		if left := time.Until(created.ExpiresAt); left.Round(time.Second) != o.ExpiresIn {
			t.Errorf("the resource ends in %v", left)
		}
		got, err := c.c.GetResource(c.ctx, created.ID)
		c.ok("get", err)
		found, err := c.c.FindResource(c.ctx, "seat", "A7")
		c.ok("find", err)
		page, err := c.c.ListResources(c.ctx, client.ListResourcesOptions{})
		c.ok("list", err)

		time.Sleep(o.ExpiresIn + time.Second)
		for call, r := range map[string]client.Resource{"get": *got, "find": *found, "list": page.Resources[0], "retry": c.created(hold, o).Resource} {
			if r.ID != created.ID || !r.ExpiresAt.Equal(created.ExpiresAt) {
				t.Errorf("%s shows %+v, want %+v", call, r, created.Resource)
			}
		}
		_, err = c.c.GetResource(c.ctx, created.ID)
		c.refused("an expired resource", err, client.ErrNotFound)
		if text, err := json.Marshal(c.created(hold, client.CreateOptions{}).Resource); err != nil || strings.Contains(string(text), "expires_at") {
			t.Errorf("a lasting resource is encoded as %s, %v", text, err)
		}
		for _, lifetime := range []time.Duration{600, -time.Hour} {
			_, err := c.c.CreateResource(c.ctx, 1, client.CreateOptions{ExpiresIn: lifetime})
			if e := c.refused(lifetime.String(), err, client.ErrBadRequest); !strings.Contains(e.Detail, lifetime.String()) {
				t.Errorf("the error does not name %v: %v", lifetime, e)
			}
		}
	}))
}

// TestReplaceExpiryAndFollowDuringAnUpgrade has one node of this release beside two of 0.19.0.
func TestReplaceExpiryAndFollowDuringAnUpgrade(t *testing.T) {
	nodes := startMixedCluster(t, "0.19.0")
	for name, urls := range map[string][]string{"older nodes": nodes.URLs()[1:], "the newer node": nodes.URLs()[:1], "all nodes": nodes.URLs()} {
		c := &caller{t, patient(t), dial(t, urls)}
		id := c.created(1, client.CreateOptions{}).ID
		for _, o := range []client.CreateOptions{{Key: "k", Replaces: id}, {Key: "k", ExpiresIn: time.Hour}} {
			_, err := c.c.CreateResource(c.ctx, 2, o)
			if e := c.refused(name, err, client.ErrConflict); e.Ambiguous || !strings.Contains(e.Detail, "upgrade") {
				t.Errorf("%s: the error is %#v", name, e)
			}
		}
		_, err := c.c.Get(c.ctx, "k", "")
		c.refused("the refused key", err, client.ErrKeyUnknown)
		for _, err := range c.c.FollowResources(c.ctx, "") {
			c.refused("a follower at "+name, err, client.ErrConflict)
		}
	}
}

// startMixedCluster starts n1 with this release, and n2 and n3 with an older one. It makes the test parallel.
func startMixedCluster(t *testing.T, version string) process.Cluster {
	released.Need(t)
	t.Parallel()
	c := &caller{t: t}
	older, err := released.Named(version).Build("./cmd/onced")
	c.ok("build "+version, err)
	newer, err := process.Onced()
	c.ok("build", err)
	nodes := process.NewCluster(t, 3)
	for i, binary := range []string{newer, older, older} {
		c.ok("start", nodes[i].Serve(binary, "--peers", nodes.Peers()))
	}
	for _, n := range nodes {
		c.ok("wait", n.AwaitReady())
	}
	return nodes
}
