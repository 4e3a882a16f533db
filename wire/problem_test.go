package wire

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/onced/onced/cluster"
)

func TestAStoreThatLoadsItsKeysIsUnavailable(t *testing.T) {
	if p := ProblemOf(fmt.Errorf("look up key: %w", cluster.ErrLoading)); p.Status != http.StatusServiceUnavailable {
		t.Errorf("got %d, want 503", p.Status)
	}
}
