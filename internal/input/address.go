package input

import (
	"regexp"
	"strings"
)

var scheme = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9+.-]*://`)

// WithoutPassword returns an address as an error or a log line may show it. It hides everything
// between the scheme and the last @:
//
//	http://shop:se/cr@t@n1:8001   http://xxxxx@n1:8001
//	shop:secret@n1:8001           xxxxx@n1:8001
//
// url.URL.Redacted hides neither: the first is no valid URL, and the second has the scheme "shop".
// The errors of url.Parse and net.SplitHostPort quote the address, so do not show them either.
func WithoutPassword(addr string) string {
	if _, host, found := strings.CutLast(addr, "@"); found {
		return scheme.FindString(addr) + "xxxxx@" + host
	}
	return addr
}
