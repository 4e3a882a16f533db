package protocol

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func TestWhichHeadersAreRecorded(t *testing.T) {
	for name, want := range map[string]bool{
		"Location": true, "Hx-Redirect": true, MayHaveRunHeader: true,
		"X-Payment-Id": true, "Agent-Id": true, "Trace-Number": true, "Expires-At": true,
		"X-Runtime": true, "X-Response-Time": false, "Server": false, "X-Ratelimit-Remaining": false, "Onced-Operation": false,
		"Set-Cookie": false, "Authorization": false, "Proxy-Authorization": false, "X-B3-Traceid": false, OutcomeHeader: false,
		"No Name": false,
	} {
		if got := RecordedHeaders(http.Header{name: {"v"}}, []string{"x-runtime", "set-cookie"}); (got[name] != nil) != want {
			t.Errorf("%s: %v are recorded", name, got)
		}
	}
}

func TestOwnHeadersThatDoNotFitAreLeftOut(t *testing.T) {
	h := http.Header{"Vary": {"Origin"}, "A-Huge": {strings.Repeat("x", MaxHeaderBytes)}, "A-Invalid": {"\x00"}}
	for i := range MaxHeaders {
		h.Set(fmt.Sprintf("Item-%03d", i), "v")
	}
	got := RecordedHeaders(h, nil)
	if len(got) != MaxHeaders || got["Vary"] == nil || got["Item-000"] == nil || got["A-Huge"] != nil || got["A-Invalid"] != nil {
		t.Errorf("%d headers are recorded: %.200v", len(got), got)
	}
}
