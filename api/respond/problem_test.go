package respond

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/cluster"
)

func TestAStoreThatLoadsItsKeysIsUnavailable(t *testing.T) {
	if p := ProblemOf(fmt.Errorf("look up key: %w", cluster.ErrLoading)); p.Status != http.StatusServiceUnavailable {
		t.Errorf("got %d, want 503", p.Status)
	}
}

func TestANodeThatLagsNamesThatAndNotTheQuorum(t *testing.T) {
	for _, cause := range []error{cluster.ErrBehind, cluster.ErrLoading} {
		if p := ProblemOf(fmt.Errorf("catch up: %w", cause)); p.Slug != "unavailable" || !strings.HasPrefix(p.Detail, cause.Error()) {
			t.Errorf("%v becomes %v", cause, p)
		}
	}
}
