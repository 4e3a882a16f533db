package settlecheck

import (
	"strings"
	"testing"
)

func TestLongBodiesAreShownWhereTheyDiffer(t *testing.T) {
	same := strings.Repeat("x", 5000)
	a, b := excerpts([]byte(same+"one"+same), []byte(same+"two"))
	if !strings.Contains(a, "xonex") || !strings.HasSuffix(b, "xtwo` (bytes 4800 to 5003 of 5003)") || len(a) > 500 {
		t.Errorf("got\n%s\n%s", a, b)
	}
}
