// This file says which headers of an answer are recorded, and so are in its replays.

package rules

import (
	"slices"
	"strings"
	"sync"
)

// KeptHeader reports whether a response header is recorded. name is canonical. All headers that are not
// listed are dropped: credentials, and those that describe only one exchange. A route of the gateway
// can keep more, except those of config.NeverRecorded in the gateway.
func KeptHeader(name string) bool {
	switch name {
	case "Content-Type", "Content-Encoding", "Content-Language", "Location", "Content-Location", "Etag", "Last-Modified", "Link",
		"Cache-Control", "Vary", "Retry-After", "Www-Authenticate", "Allow", "Operation-Location", "Preference-Applied", MayHaveRunHeader:
		return true
	case "X-Content-Type-Options", "Content-Security-Policy", "Content-Disposition", "X-Frame-Options", "Referrer-Policy":
		return true // a replay needs the same protection as the original response
	}
	// gRPC-Web, Connect, htmx and Inertia put their results into the headers with the last five prefixes.
	prefixes := []string{crossOrigin, "Grpc-", "Connect-", "Trailer-", "Hx-", "X-Inertia"}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// routine are prefixes of headers that servers and frameworks add to every answer. No client
// misses them in a replay.
var routine = []string{
	"Date", "Age", "Expires", "Pragma", "Server", "Via", "Alt-Svc", "Accept-Ranges", "Connection", "Keep-Alive", "Content-Length",
	"Set-Cookie", "Idempoten", "Trace", "Baggage", "Request-Id", "X-Request-Id", "X-Correlation-Id", "X-B3-", "X-Envoy-",
	"X-Powered-By", "X-Runtime", "X-Response-Time", "Ratelimit", "X-Ratelimit-", "Strict-Transport-Security", "X-Xss-Protection",
	"Cross-Origin-", "Origin-Agent-Cluster", "X-Dns-Prefetch-Control", "X-Download-Options", "X-Permitted-Cross-Domain-Policies",
}

// maxDropped limits the names that one Dropped remembers: a service may repeat headers of a request.
const maxDropped = 64

// Dropped remembers which headers the recorded answers of one route have lost, so that the log names
// each once.
type Dropped struct {
	mu    sync.Mutex
	names []string
}

// IsNews reports whether to log a dropped header: true once, unless it is routine. name is canonical.
func (d *Dropped) IsNews(name string) bool {
	if slices.ContainsFunc(routine, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.names) == maxDropped || slices.Contains(d.names, name) {
		return false
	}
	d.names = append(d.names, name)
	return true
}
