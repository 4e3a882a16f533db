package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/scheduler"
)

func TestLongReadsLetRequestsRun(t *testing.T) {
	keys, namespaces, bodies := newRig(t), newRig(t), newRig(t)
	keys.fill(1, 12_000)
	keys.now -= 20_000                                            // so that the keys have not expired
	keys.expect(claim("other", namespace("other")), Code_GRANTED) // with no claim at all, a list would read nothing
	for n := range 400 {
		namespaces.expect(create(fmt.Sprint(n), "id", namespace(fmt.Sprint("tenant-", n))), Code_CREATED)
	}
	bodies.expect(create("A", "id", responding(strings.Repeat("a", 8<<20))), Code_CREATED) // a few bytes when compressed
	for name, read := range map[string]func() error{
		"a list that finds nothing": func() error {
			_, _, err := keys.List(claim("").Namespace, ListQuery{State: State_UNKNOWN, Limit: 1})
			return err
		},
		"a search": func() error {
			_, _, err := keys.Find(t.Context(), Sought{Keys: []string{"none"}}, Key{}, 1)
			return err
		},
		"a check":                    func() error { return verifies(keys) },
		"a hash of many keys":        func() error { return hashes(keys) },
		"a hash of a large body":     func() error { return hashes(bodies) },
		"a search in each namespace": func() error { _, err := namespaces.NamespaceOfResource("none"); return err },
	} {
		var err error
		if passes := scheduler.Passes(func() { err = read() }); passes < 10 || err != nil {
			t.Errorf("%s allowed %d passes of the scheduler (%v)", name, passes, err)
		}
	}
}
