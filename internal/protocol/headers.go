// This file says which headers of a response are recorded, and so are in its replays.

package protocol

import (
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// The limits for the recorded headers of a response. Reading a record loads all its headers into memory.
const (
	MaxHeaders     = 256 // values
	MaxHeaderBytes = 64 << 10
)

// RecordedHeaders returns the headers of h that are recorded. The names in h are canonical.
//
//	Set-Cookie     never
//	Location       always, as a standard header
//	X-Runtime      only if listed names it, as it is routine
//	X-Payment-Id   if it is valid, and fits within the limits: it is the service's own
func RecordedHeaders(h http.Header, listed []string) http.Header {
	recorded := http.Header{}
	var own []string
	for name := range h {
		switch {
		case NeverRecorded(name):
		case StandardHeader(name), slices.ContainsFunc(listed, func(s string) bool { return strings.EqualFold(s, name) }):
			recorded[name] = h[name]
		case !matchesAny(name, routine) && validHeader(name, h[name]):
			own = append(own, name)
		}
	}
	slices.Sort(own) // so that the same ones fit each time
	values, size := SizeOfHeaders(recorded)
	for _, name := range own {
		moreValues, moreSize := SizeOfHeaders(http.Header{name: h[name]})
		if values+moreValues <= MaxHeaders && size+moreSize <= MaxHeaderBytes {
			recorded[name], values, size = h[name], values+moreValues, size+moreSize
		}
	}
	return recorded
}

// SizeOfHeaders returns what h counts towards MaxHeaders and MaxHeaderBytes.
func SizeOfHeaders(h http.Header) (values, size int) {
	for name, lines := range h {
		for _, line := range lines {
			values, size = values+1, size+len(name)+len(line)
		}
	}
	return values, size
}

func validHeader(name string, values []string) bool {
	return httpguts.ValidHeaderFieldName(name) && httpguts.ValidHeaderFieldValue(strings.Join(values, ""))
}

// StandardHeader reports whether a response header is always recorded. name is canonical.
func StandardHeader(name string) bool { return matchesAny(name, standard) }

// NeverRecorded reports whether a response header is never recorded, whatever keep-headers says: it is
// a credential, or is about one exchange only. name is canonical.
func NeverRecorded(name string) bool {
	return matchesAny(name, never) || slices.Contains(HopByHop, name)
}

// matchesAny reports whether name is in list. An entry that ends in * is a prefix.
func matchesAny(name string, list []string) bool {
	return slices.ContainsFunc(list, func(entry string) bool {
		prefix, isPrefix := strings.CutSuffix(entry, "*")
		return name == entry || isPrefix && strings.HasPrefix(name, prefix)
	})
}

var standard = []string{
	"Content-Type", "Content-Encoding", "Content-Language", "Location", "Content-Location", "Etag", "Last-Modified", "Link",
	"Cache-Control", "Vary", "Retry-After", "Www-Authenticate", "Allow", "Operation-Location", "Preference-Applied", MayHaveRunHeader,
	// A replay needs the same protection as the original response.
	"X-Content-Type-Options", "Content-Security-Policy", "Content-Disposition", "X-Frame-Options", "Referrer-Policy", crossOrigin + "*",
	// gRPC-Web, Connect, htmx and Inertia put their results into these.
	"Grpc-*", "Connect-*", "Trailer-*", "Hx-*", "X-Inertia*",
}

var never = []string{
	"Set-Cookie", "Set-Cookie2", "Authorization", "Authentication-Info", "Proxy-Authentication-Info", "Date", "Age", "Content-Length",
	"Traceparent", "Tracestate", "Baggage", "X-Request-Id", "X-Correlation-Id", "X-Amzn-Trace-Id", "X-Cloud-Trace-Context", "X-B3-*",
	KeyHeader, "Idempotency-Ttl", ReplayedHeader, FenceHeader, AttemptHeader, LedgerHeader, OutcomeHeader,
}

// routine are headers that servers and frameworks add to every response. No client misses them in a replay.
var routine = []string{
	"Expires", "Pragma", "Server", "Server-Timing", "Via", "Alt-Svc", "Accept-Ranges", "Idempoten*", "Onced-*",
	"Traceresponse", "Trace-Id", "Request-Id", "X-Envoy-*", "X-Powered-By", "X-Runtime", "X-Response-Time", "Ratelimit*", "X-Ratelimit-*",
	"Strict-Transport-Security", "X-Xss-Protection", "Cross-Origin-*", "Origin-Agent-Cluster", "X-Dns-Prefetch-Control",
	"X-Download-Options", "X-Permitted-Cross-Domain-Policies",
}

// HopByHop are the headers that belong to one connection (RFC 9110, section 7.6.1). Connection may
// name more.
var HopByHop = []string{
	"Connection", "Proxy-Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization",
	"Te", "Trailer", "Transfer-Encoding", "Upgrade",
}

// Headers from a gateway or the middleware to the service. They are removed from the requests of clients.
const (
	// OperationHeader has an id that is the same for all attempts of a request.
	OperationHeader = "Onced-Operation"
	// FenceHeader has the fence: the number of the attempt's claim, higher than all before it.
	FenceHeader = "Onced-Fence"
	// AttemptHeader is 1 for the first attempt, and more if an earlier one may have done the work.
	AttemptHeader = "Onced-Attempt"
	// SameAsHeader has the operation of an earlier request for the same purchase, with another key.
	SameAsHeader = "Onced-Same-As"
	// FingerprintHeader has the fingerprint in hex, by which the ledger recognises a retry after a
	// restore. It is "none" in an outcome check about a request that the cluster has no record of.
	FingerprintHeader = "Onced-Fingerprint"
	// MethodHeader and PathHeader name the request that an outcome check is about.
	MethodHeader, PathHeader = "Onced-Method", "Onced-Path"
)

// AllowSameHeader is how a client asks for a second purchase on purpose. Its value is the operation
// of the first one.
const AllowSameHeader = "Onced-Allow-Same"
