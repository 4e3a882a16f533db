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

// TestAClusterIsRolledBackUnderLoad gives a cluster that only the current version has written to each release
// of the same data format, one node after another. In each step, every node creates, reads and deletes resources.
func TestAClusterIsRolledBackUnderLoad(t *testing.T) {
	t.Parallel()
	released.Need(t)
	for _, r := range released.All {
		if r.Format == released.Last().Format {
			t.Run(r.Version, func(t *testing.T) { rollBack(t, ofRelease(r)) })
		}
	}
}

func rollBack(t *testing.T, release func() (string, error)) {
	built(t, release)
	c := startRelease(t, binary, "--unique", "email")
	eventually.True(t, "the feature level to rise", func() bool { return c.level(0) == int(fsm.FeatureLevel) })

	k, statusOf := kept{}, map[string]int{} // the status of a GET, by path
	signUp := func(i int, data string) (path string) {
		key := fmt.Sprint("key-", len(k))
		k[key] = told{data, c.mustCreate(i, key, data)}
		var resource struct{ ID string }
		if err := json.Unmarshal([]byte(k[key].first.body), &resource); err != nil {
			t.Fatal(err)
		}
		return "/resources/" + resource.ID
	}
	useResources := func() {
		for i := range c.nodes {
			data := fmt.Sprintf(`{"email":"%d@example.com"}`, len(k))
			deleted := signUp(i, data)
			if a := c.call(i, "DELETE", deleted, ""); a.status != http.StatusNoContent {
				t.Fatalf("a delete gets %+v", a)
			}
			statusOf[deleted], statusOf[signUp(i, data)] = http.StatusNotFound, http.StatusOK
			if a, err := c.create(i, unlike(20), k["key-0"].data); a.status != http.StatusConflict {
				t.Fatalf("a duplicate gets %+v, %v", a, err)
			}
			for path, want := range statusOf {
				if a := c.call(i, "GET", path, ""); a.status != want {
					t.Fatalf("%s at %s gets %+v, want %d", path, c.nodes[i].ID, a, want)
				}
			}
		}
		k.stand(c, 0, 1, 2)
		c.agree()
	}
	useResources()
	c.kill(0) // so the release applies the log that the current version wrote
	c.replace(0, release)
	c.leads(0)
	useResources()
	c.replaceUnderLoad(release, useResources)
}
