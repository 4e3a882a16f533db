package protocol

import (
	"net/http"
	"testing"
)

// TestAStatusSaysWhetherARetryRuns tries each status without and with Retry-After.
func TestAStatusSaysWhetherARetryRuns(t *testing.T) {
	block, retry := ResponseRules{NotRecorded: []int{302, 404}}, ResponseRules{Retry: true, NotRecorded: []int{409}, Recorded: []int{307, 408, 429, 500}}
	asked := ResponseRules{Unknown: []int{429, 500, 503}}
	for _, c := range []struct {
		service     ResponseRules
		plain, busy Meaning
		statuses    []int
	}{
		{block, Final, Final, []int{200, 204, 301, 303, 304, 400, 402, 409, 422, 500, 502, 504}},
		{block, Final, NothingDone, []int{503}},
		{block, NothingDone, NothingDone, []int{302, 307, 308, 404, 421, 425, 429}},
		{block, Unknown, Unknown, []int{408}},
		// The service's settings take precedence.
		{retry, Final, Final, []int{200, 301, 307, 408, 429, 500}},
		{retry, Final, NothingDone, []int{400, 404}},
		{retry, NothingDone, NothingDone, []int{308, 409, 425, 501, 502, 503, 504}},
		{asked, Unknown, Unknown, []int{408, 429, 500, 503}},
		{asked, Final, Final, []int{400, 502, 504}},
	} {
		for _, status := range c.statuses {
			if got := c.service.MeaningOf(status, http.Header{}); got != c.plain {
				t.Errorf("%+v: %d means %d", c.service, status, got)
			}
			if got := c.service.MeaningOf(status, http.Header{"Retry-After": {"3"}}); got != c.busy {
				t.Errorf("%+v: %d with Retry-After means %d", c.service, status, got)
			}
		}
	}
}

func TestAnErrorThatTheServiceConfirmsIsFinal(t *testing.T) {
	if got := (ResponseRules{Unknown: []int{500}}).MeaningOfOutcome(500, nil); got != Final {
		t.Errorf("it means %d", got)
	}
}

func TestOriginsAreWrittenAsBrowsersSendThem(t *testing.T) {
	for origin, want := range map[string]string{
		"*": "", "https://shop.example": "", "http://localhost:3000": "", "https://[::1]:8443": "", "capacitor://localhost": "",
		"shop.example":             "use scheme and host, such as https://shop.example, or * for all",
		"null":                     "use scheme and host, such as https://shop.example, or * for all",
		"https://*.shop.example/":  "browsers send it as https://*.shop.example",
		"https://Shop.example:443": "browsers send it as https://shop.example",
		"http://shop.example:80":   "browsers send it as http://shop.example",
	} {
		if got := WhyBadOrigin(origin); got != want {
			t.Errorf("%s: got %q, want %q", origin, got, want)
		}
	}
}
