package client_test

import (
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
)

// hasTTL checks how long a key is remembered.
func (c *caller) hasTTL(key string, want time.Duration) {
	c.t.Helper()
	record, err := c.c.Get(c.ctx, key, "")
	if c.ok("get the key", err); record.ExpiresAt.Sub(record.CreatedAt) != want {
		c.t.Errorf("the key %q lives from %v to %v, want %v", key, record.CreatedAt, record.ExpiresAt, want)
	}
}

func TestACreateChoosesTheTTLOfItsKey(t *testing.T) {
	onBothPaths(t, inVirtualTime(func(t *testing.T, p createPath) {
		c := p.dial(t, []string{startNodes(t, 1, api.Config{})[0].url})
		first := c.created(1, client.CreateOptions{Key: "k", Fingerprint: "f", TTL: 72 * time.Hour})
		for _, ttl := range []time.Duration{0, time.Second} {
			if again := c.created(1, client.CreateOptions{Key: "k", Fingerprint: "f", TTL: ttl}); !again.Replayed || again.ID != first.ID {
				t.Errorf("with the TTL %v, the retry gets %+v", ttl, again)
			}
		}
		c.hasTTL("k", 72*time.Hour)
		c.hasTTL(c.created(1, client.CreateOptions{}).Key, 24*time.Hour)
		for _, ttl := range []time.Duration{3600, -time.Hour, 721 * time.Hour} {
			_, err := c.c.CreateResource(c.ctx, 1, client.CreateOptions{TTL: ttl})
			if e := c.refused(ttl.String(), err, client.ErrBadRequest); !strings.Contains(e.Detail, ttl.String()) {
				t.Errorf("the error does not name the TTL %v: %v", ttl, e)
			}
		}
	}))
}

// TestTTLAndEraseDuringAnUpgrade has one node of this release beside two of 0.18.0.
func TestTTLAndEraseDuringAnUpgrade(t *testing.T) {
	nodes := startMixedCluster(t, "0.18.0")
	at := func(urls ...string) *caller { return &caller{t, patient(t), dial(t, urls)} }
	all, atNewer, atOlder := at(nodes.URLs()...), at(nodes.URLs()[0]), at(nodes.URLs()[1:]...)

	options := client.CreateOptions{Key: "k", TTL: 72 * time.Hour}
	_, err := atOlder.c.CreateResource(atOlder.ctx, 0, options)
	if e := all.refused("older nodes", err, client.ErrConflict); e.Key != "k" || e.Ambiguous || !strings.Contains(e.Detail, "upgrade all nodes") {
		t.Errorf("the error is %#v", e)
	}
	_, err = all.c.Get(all.ctx, "k", "")
	all.refused("the refused key", err, client.ErrKeyUnknown)

	ids := []string{all.created(0, options).ID}
	for range 3 { // one begins at each node
		if again := all.created(0, options); again.ID != ids[0] {
			t.Errorf("the original is %s, and the retry %s", ids[0], again.Body)
		}
	}
	atOlder.hasTTL("k", options.TTL)
	for key, order := range map[string][2]*caller{"older-first": {atOlder, atNewer}, "newer-first": {atNewer, atOlder}} {
		data, plain := map[string]any{"name": "Zoë", "n": 1.5}, client.CreateOptions{Key: key}
		first, again := order[0].created(data, plain), order[1].created(data, plain)
		if !again.Replayed || again.ID != first.ID {
			t.Errorf("%s: without a TTL, the original is %s, and the retry %s", key, first.Body, again.Body)
		}
		ids = append(ids, first.ID)
	}

	for name, c := range map[string]*caller{"older nodes": atOlder, "the newer node": atNewer, "all nodes": all} {
		all.refused("an erase at "+name, c.c.EraseResource(c.ctx, ids[0]), client.ErrConflict)
	}
	all.lists(append(ids, all.created(0, client.CreateOptions{TTL: time.Hour}).ID))
}
