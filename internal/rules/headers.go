// This file says which headers of an answer are recorded, and so are in its replays.

package rules

import (
	"slices"
	"strings"
	"sync"
)

// keptHeaders are the response headers that are recorded, besides keptPrefixes. All others are
// dropped: credentials, and headers that describe only one exchange. The number is the feature level
// that added the header. The feature level of a cluster rises when all its nodes run a newer release.
var keptHeaders = map[string]uint32{
	"Content-Type": 1, "Content-Encoding": 1, "Content-Language": 1, "Location": 1, "Content-Location": 1, "Etag": 1,
	"Last-Modified": 1, "Link": 1, "Cache-Control": 1, "Vary": 1, "Retry-After": 1,
	"Www-Authenticate": 2, "Allow": 2,
	// A replay needs the same protection as the original response.
	"X-Content-Type-Options": 3, "Content-Security-Policy": 3, "Content-Disposition": 3, "X-Frame-Options": 3, "Referrer-Policy": 3,
	"Operation-Location": 6, "Preference-Applied": 6,
}

// keptPrefixes are families of headers that are recorded: those of CORS, and those in which gRPC-Web,
// Connect, htmx and Inertia have their result.
var keptPrefixes = []struct {
	prefix string
	level  uint32
}{{crossOrigin, 2}, {"Grpc-", 6}, {"Connect-", 6}, {"Trailer-", 6}, {"Hx-", 6}, {"X-Inertia", 6}}

// keptSince returns the feature level from which on a header is recorded, or 0.
func keptSince(name string) uint32 {
	for _, family := range keptPrefixes {
		if strings.HasPrefix(name, family.prefix) {
			return family.level
		}
	}
	return keptHeaders[name]
}

// KeptHeader reports whether a response header is recorded. name is canonical.
func KeptHeader(name string) bool { return keptSince(name) > 0 }

// KeptHeaderAt reports whether every node of a cluster at this feature level records a response
// header. Nodes record no others, so that the same response has the same digest on older and newer
// nodes.
func KeptHeaderAt(name string, level uint32) bool {
	since := keptSince(name)
	return since > 0 && level >= since
}

// routine are the beginnings of the names of headers that servers and frameworks add to every
// answer. No client misses them in a replay.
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

// IsNews reports whether the log should name a header that was not recorded. name is canonical.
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
