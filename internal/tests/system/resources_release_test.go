package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/released"
)

// TestResourcesAreDeletedAfterAnUpgrade creates resources with a release that cannot delete them, and deletes them after the upgrade.
func TestResourcesAreDeletedAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	released.Need(t)
	t.Run("0.4.0", func(t *testing.T) { deleteAfterUpgrade(t, release040) })
	t.Run("0.5.0", func(t *testing.T) { deleteAfterUpgrade(t, release050) })
}

func deleteAfterUpgrade(t *testing.T, release func() (string, error)) {
	c := startRelease(t, release, "--unique", "email")
	k := kept{}
	pathOf := func(key string) string {
		var resource struct{ ID string }
		if err := json.Unmarshal([]byte(k[key].first.body), &resource); err != nil {
			t.Fatal(err)
		}
		return "/resources/" + resource.ID
	}
	for n := range 9 {
		key := fmt.Sprint("key-", n)
		data := fmt.Sprintf(`{"email":"%s@example.com"}`, key)
		k[key] = told{data, c.mustCreate(n%len(c.nodes), key, data)}
	}
	for i := range c.nodes {
		c.kill(i)
	}
	c.binary = binary
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	k.stand(c, 0, 1, 2)
	eventually.True(t, "the feature level to rise", func() bool { return c.level(0) == int(fsm.FeatureLevel) })
	for key, was := range k {
		if a, err := c.create(0, "duplicate-of-"+key, was.data); a.status != http.StatusConflict {
			t.Fatalf("a duplicate of %s gets %+v, %v", key, a, err)
		}
		for i := range 2 {
			if a := c.call(i, "DELETE", pathOf(key), ""); a.status != http.StatusNoContent {
				t.Fatalf("a delete of %s gets %+v", key, a)
			}
		}
		c.mustCreate(1, "successor-of-"+key, was.data)
	}
	c.kill(0)
	c.replace(0, binary) // it applies the deletes again
	k.stand(c, 0, 1, 2)
	for key := range k {
		if a := c.call(0, "GET", pathOf(key), ""); a.status != http.StatusNotFound {
			t.Errorf("the deleted resource of %s gets %+v", key, a)
		}
	}
	c.agree()
}
