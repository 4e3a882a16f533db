package protocol

import (
	"net/http"
	"net/url"
)

// SlashRedirect returns the path to which a response redirects, if that differs from the requested
// path only by a trailing slash. Otherwise it returns "". Django redirects /outcome to /outcome/.
func SlashRedirect(requested string, status int, h http.Header) string {
	to, err := url.Parse(h.Get("Location"))
	if status/100 != 3 || err != nil || to.Path != requested+"/" && to.Path+"/" != requested {
		return ""
	}
	return to.Path
}
