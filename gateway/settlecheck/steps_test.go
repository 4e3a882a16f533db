package settlecheck

import (
	"net/http"
	"net/http/httptest"
	"net/url"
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

// A gateway leaves the key blocked after a number that is no final status, so the check must not pass with one.
func TestOnlyAnOutcomeThatAGatewayRecordsIsKnown(t *testing.T) {
	for outcome, known := range map[string]bool{"201": true, "599": true, "none": true, "pending": false, "0": false, "102": false, "600": false, "0201": false} {
		service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Onced-Fence", r.Header.Get("Onced-Fence"))
			w.Header().Set("Onced-Outcome", outcome)
		}))
		address, _ := url.Parse(service.URL)
		c := &check{Config: Config{Client: service.Client(), OutcomeURL: address, OutcomeHeader: http.Header{}, MaxBody: 1}}
		if _, err := c.askUntilKnown(t.Context(), "the request"); (err == nil) != known {
			t.Errorf("Onced-Outcome %q gives the error %v", outcome, err)
		}
		service.Close()
	}
}
