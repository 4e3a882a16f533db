package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/released"
)

// The current version removes standalone records unread (fsm/standalone.go), and release 0.10.0 can change them
// meanwhile. Here the current version writes keys with a short TTL. 0.10.0 gets them by a rollback, a snapshot
// and a backup, changes them, and hands them back by an upgrade and a snapshot. Then they expire.
func TestKeysThatTheLastReleaseHasChangedExpireInBothReleases(t *testing.T) {
	t.Parallel()
	released.Need(t)
	built(t, release0100)
	const ttl = 45 * time.Second
	shortLog := []string{"--trailing-entries", "16", "--snapshot-entries", "32", "--snapshot-interval", "1s"}
	c := newProcesses(t, 3, shortLog...)
	c.binary = smallGenerations
	c.start(0)
	c.start(1)
	c.extra = append(slices.Clone(shortLog), "--ttl", ttl.String()) // a key gets the TTL of the node that receives it
	c.start(2)
	c.extra = shortLog
	c.awaitReady()
	eventually.True(t, "the feature level to rise", func() bool { return c.level(0) == int(fsm.FeatureLevel) })
	expiry := time.Now().Add(ttl - time.Second)
	short := c.createSome(40, 300, 2)
	c.agree()

	file, restored := filepath.Join(t.TempDir(), "backup"), newProcesses(t, 1)
	outputOf(t, binary, "backup", "--addr", c.nodes[0].HTTP, file)
	outputOf(t, release0100, "restore", "--node-id", "n1", "--data-dir", restored.nodes[0].Dir, file)
	restored.replace(0, release0100)
	storedAgainInRestored := restored.changeKeys(0, short, expiry)
	restored.replace(0, smallGenerations)

	c.leads(0)
	c.lag(2, release0100)
	c.replace(1, release0100)
	storedAgain := c.changeKeys(1, short, expiry)
	c.agree()
	c.replace(0, release0100) // so whoever leads sends a snapshot of 0.10.0
	c.lag(0, smallGenerations)
	c.replace(1, smallGenerations)
	c.leads(0)
	handedBack := time.Now()

	for cluster, k := range map[*processes]kept{c: storedAgain, restored: storedAgainInRestored} {
		for i := range cluster.nodes {
			// Each create has left a key and a resource. 40 keys are gone, and 10 resources.
			eventually.True(t, "the keys with the short TTL to be removed", func() bool { return cluster.resourcesBeyondKeys(i) == 30 })
			k.stand(cluster, i)
		}
		cluster.agree()
	}
	if handedBack.After(expiry) {
		t.Skipf("this machine is too slow: the current version got the keys back %v after their expiry, so 0.10.0 may have removed them", handedBack.Sub(expiry))
	}
}

// changeKeys deletes the resources of ten keys, and erases five of these keys. It forgets ten others, and stores
// them again with the TTL of node i. It returns those. No key of k expires before expiry.
func (c *processes) changeKeys(i int, k kept, expiry time.Time) (storedAgain kept) {
	c.t.Helper()
	must := func(method, path, body string) {
		switch a := c.call(i, method, path, body); {
		case a.status == http.StatusNotFound && time.Now().After(expiry):
			c.t.Skipf("this machine is too slow: %s %s comes after the key has expired", method, path)
		case a.status/100 != 2:
			c.t.Fatalf("%s %s gets %+v", method, path, a)
		}
	}
	storedAgain = kept{}
	for n := range 20 {
		key := fmt.Sprint("kept-", n)
		if n >= 10 {
			must("DELETE", "/v1/keys/"+key, "")
			storedAgain[key] = told{k[key].data, c.mustCreate(i, key, k[key].data)}
			continue
		}
		var resource struct{ ID string }
		if err := json.Unmarshal([]byte(k[key].first.body), &resource); err != nil {
			c.t.Fatal(err)
		}
		if must("DELETE", "/resources/"+resource.ID, ""); n < 5 {
			must("POST", "/v1/keys/"+key+"/erase", "{}")
		}
	}
	return storedAgain
}

// resourcesBeyondKeys returns how many more resources than completed keys node i has.
func (c *processes) resourcesBeyondKeys(i int) int {
	var s struct {
		Records struct{ Completed, Resources int }
	}
	if err := json.Unmarshal([]byte(c.call(i, "GET", "/v1/cluster", "").body), &s); err != nil {
		c.t.Fatal(err)
	}
	return s.Records.Resources - s.Records.Completed
}
