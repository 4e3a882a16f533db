package client_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/released"
)

func TestAFingerprintMakesARetryOfOtherData(t *testing.T) {
	onBothPaths(t, inVirtualTime(func(t *testing.T, p createPath) {
		nodes := startNodes(t, 3, api.Config{})
		c := p.dial(t, []string{nodes[0].url, nodes[1].url, nodes[2].url})
		options := client.CreateOptions{Key: "k", Fingerprint: `"é"`}
		first := c.created(0, options)
		retryAtEachNode := func() {
			for salt := range 3 {
				if again := c.created(salt+1, options); !again.Replayed || string(again.Data) != "0" || !bytes.Equal(again.Body, first.Body) {
					t.Errorf("the original is %s, and the retry %+v", first.Body, again)
				}
			}
		}
		retryAtEachNode()
		c.ok("delete", c.c.DeleteResource(c.ctx, first.ID))
		retryAtEachNode()
		for other, want := range map[string]client.Code{
			"": client.ErrKeyReused, "e": client.ErrKeyReused, "\xff": client.ErrBadRequest, strings.Repeat("a", 256): client.ErrBadRequest,
		} {
			_, err := c.c.CreateResource(c.ctx, 0, client.CreateOptions{Key: "k", Fingerprint: other})
			c.refused(other, err, want)
		}
	}))
}

// TestFingerprintsDuringAnUpgrade has one node of this release beside two of 0.10.0.
func TestFingerprintsDuringAnUpgrade(t *testing.T) {
	released.Need(t)
	t.Parallel()
	older, err := released.V0100.Build("./cmd/onced")
	if err != nil {
		t.Fatal(err)
	}
	newer, err := process.Onced()
	if err != nil {
		t.Fatal(err)
	}
	nodes := process.NewCluster(t, 3)
	at := func(urls ...string) *caller { return &caller{t, patient(t), dial(t, urls)} }
	all, atNewer, atOlder := at(nodes.URLs()...), at(nodes.URLs()[0]), at(nodes.URLs()[1:]...)
	for i, binary := range []string{newer, older, older} {
		all.ok("start", nodes[i].Serve(binary, "--peers", nodes.Peers()))
	}
	for _, n := range nodes {
		all.ok("wait", n.AwaitReady())
	}

	options := client.CreateOptions{Key: "k", Fingerprint: "f"}
	_, err = atOlder.c.CreateResource(atOlder.ctx, 0, options)
	if e := all.refused("older nodes", err, client.ErrConflict); e.Key != "k" || e.Ambiguous || !strings.Contains(e.Detail, "upgrade all nodes") {
		t.Errorf("the error is %#v", e)
	}
	_, err = all.c.Get(all.ctx, "k", "")
	all.refused("the refused key", err, client.ErrKeyUnknown)

	ids := []string{all.created(0, options).ID}
	for salt := range 3 { // one begins at each node
		if again := all.created(salt+1, options); again.ID != ids[0] {
			t.Errorf("the original is %s, and the retry %s", ids[0], again.Body)
		}
	}
	for key, order := range map[string][2]*caller{"older-first": {atOlder, atNewer}, "newer-first": {atNewer, atOlder}} {
		data, plain := map[string]any{"name": "Zoë", "n": 1.5}, client.CreateOptions{Key: key}
		first, again := order[0].created(data, plain), order[1].created(data, plain)
		if !again.Replayed || again.ID != first.ID {
			t.Errorf("%s: without a fingerprint, the original is %s, and the retry %s", key, first.Body, again.Body)
		}
		ids = append(ids, first.ID)
	}
	all.lists(append(ids, all.created(0, client.CreateOptions{Key: "another", Fingerprint: "f"}).ID))
}
