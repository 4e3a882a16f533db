package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/released"
)

// The current version removes standalone records unread (fsm/standalone.go). A cluster that was rolled back to 0.10.0 has
// such records that 0.10.0 has changed. Here 0.18.0 stores keys with a short TTL, and 0.10.0 changes them.
// They expire after the upgrade.
func TestKeysThatARollbackHasChangedExpire(t *testing.T) {
	t.Parallel()
	released.Need(t)
	release0180, release0100 := ofRelease(released.Named("0.18.0")), ofRelease(released.Named("0.10.0"))
	built(t, release0100)
	built(t, smallGenerations)
	const ttl = 45 * time.Second
	c := newProcesses(t, 1, "--ttl", ttl.String())
	c.replace(0, release0180)
	c.awaitLevel(released.Named("0.18.0").Level)
	expiry := time.Now().Add(ttl - time.Second)
	short := c.createSome(40, 300, 0)

	c.extra = nil
	c.replace(0, release0100)
	storedAgain := c.changeKeys(0, short, expiry)
	c.replace(0, smallGenerations)
	upgraded := time.Now()

	// Each create has left a key and a resource. 40 keys are gone, and 10 resources.
	eventually.True(t, "the keys with the short TTL to be removed", func() bool { return c.resourcesBeyondKeys(0) == 30 })
	storedAgain.stand(c, 0)
	if upgraded.After(expiry) {
		t.Skipf("this machine is too slow: the upgrade came %v after the keys' expiry, so 0.10.0 may have removed them", upgraded.Sub(expiry))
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
		if must("DELETE", k[key].path(c.t), ""); n < 5 {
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
