package caller

import (
	"crypto/sha256"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
)

func requestTo(callerURL string) *Request {
	return &Request{Route: identity.NewRouter("", nil, config.Settings{CallerURL: callerURL}.WithDefaults(config.Defaults)).Routes[0]}
}

func TestACachedIdentityEndsWithItsMaxAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := requestTo("/me")
		q.own = true
		lifetime := q.lifetime(http.Header{"Cache-Control": {"max-age=30"}, "Age": {"20"}})
		c, asked := New(Config{}, nil), 0
		for _, passed := range []time.Duration{9 * time.Second, time.Second, 0} {
			c.cached(callerKey{}, false, func() result { asked++; return result{lifetime: lifetime} })
			time.Sleep(passed)
		}
		if lifetime != 10*time.Second || asked != 2 {
			t.Errorf("it lasts %v, and was asked for %d times", lifetime, asked)
		}
	})
}

func TestATokenWithCookiesIsCachedOnlyForABurst(t *testing.T) {
	q := requestTo("/me")
	q.own, q.withCookie, q.HTTP = true, true, &http.Request{Header: http.Header{"Authorization": {"Bearer t"}, "Cookie": {"s=1"}}}
	if lifetime := q.lifetime(http.Header{}); lifetime != 5*time.Second {
		t.Errorf("it lasts %v", lifetime)
	}
}

func TestACallerURLThatRedirectsToItselfIsLoggedWithItsTarget(t *testing.T) {
	var logged strings.Builder
	c := New(Config{Log: slog.New(slog.NewTextHandler(&logged, nil))}, nil)
	res := &http.Response{StatusCode: http.StatusMovedPermanently, Header: http.Header{"Location": {"/me/?secret"}}}
	c.refusalOf(requestTo("/me"), &url.URL{Path: "/me"}, res)
	if log := logged.String(); !strings.Contains(log, " to=/me/") || strings.Contains(log, "secret") {
		t.Errorf("the log is %s", log)
	}
}

func TestCookiesAreUpdatedAsABrowserWould(t *testing.T) {
	for line, want := range map[string]string{
		`a="x\054y"; Path=/; HttpOnly`:              `ab=2; a="x\054y"`,
		"c=3; Path=/shop":                           "a=1; ab=2; c=3",
		"a=3; Path=/sho":                            "a=1; ab=2",
		"a=; Max-Age=0":                             "ab=2",
		"a=; Expires=Thu, 01 Jan 1970 00:00:00 GMT": "ab=2",
		"malformed":                                 "a=1; ab=2",
	} {
		if got := strings.Join(updatedCookies([]string{"a=1", "ab=2"}, []string{line}, "/shop/pay"), "; "); got != want {
			t.Errorf("after %s: %s, want %s", line, got, want)
		}
	}
}

func TestTheIDOfACaller(t *testing.T) {
	id := func(body string, fields ...string) string {
		got, err := readCallerID(&http.Response{StatusCode: 200, Header: http.Header{"X-User": {"7"}}, Body: io.NopCloser(strings.NewReader(body))}, fields)
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	seven := id(`{"sub":"7"}`)
	if id(`{"sub":7}`) != seven || id(`{"user":{"id":"\u0037"}}`, "user.id") != seven || id(``, "header:x-user") != seven {
		t.Error("one id has two hashes")
	}
	if id(`{"sub":9007199254740993}`) == id(`{"sub":9007199254740992}`) || id(`{"a":"1","b":"23"}`, "a", "b") == id(`{"a":"12","b":"3"}`, "a", "b") ||
		id(`{"sub":"\ud800"}`) == id(`{"sub":"\ud801"}`) {
		t.Error("two ids have one hash")
	}
}

func TestTheCacheOfCallersIsBounded(t *testing.T) {
	c := New(Config{}, nil)
	for i := range 2*maxCallers + 1 {
		c.cached(sha256.Sum256([]byte(strconv.Itoa(i))), i%2 == 0, func() result { return result{lifetime: callerTTL} })
	}
	if n := len(c.recent) + len(c.older); n != maxCallers+1 {
		t.Errorf("it has %d callers", n)
	}
}
