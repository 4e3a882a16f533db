package upstream

import (
	"fmt"
	"net"
	"net/http"
	"net/textproto"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/onced/onced/internal/protocol"
)

// RemoveHopByHop removes the headers that belong to one connection.
func RemoveHopByHop(h http.Header) {
	for name := range strings.SplitSeq(strings.Join(h["Connection"], ","), ",") {
		h.Del(textproto.TrimString(name))
	}
	for _, name := range protocol.HopByHop {
		delete(h, name)
	}
}

// UpgradeType returns the protocol that a message asks to switch to, or "".
func UpgradeType(h http.Header) string {
	if !httpguts.HeaderValuesContainsToken(h["Connection"], "Upgrade") {
		return ""
	}
	return h.Get("Upgrade")
}

// RemoveHTTPUpgrade removes a request to switch to another version of HTTP, or to TLS. After such a
// switch, the gateway would not see later requests on the connection. If nothing switches, the
// client goes on with HTTP/1.1 (RFC 9110, section 7.8).
func RemoveHTTPUpgrade(h http.Header) {
	delete(h, "Http2-Settings")
	for protocol := range strings.SplitSeq(strings.Join(h["Upgrade"], ","), ",") {
		name, _, _ := strings.Cut(textproto.TrimString(protocol), "/")
		switch strings.ToLower(name) {
		case "h2c", "h2", "http", "tls":
			delete(h, "Upgrade")
		}
	}
}

// prepareHeader prepares h, the header for the upstream, from the client's request in. It adds who
// sent the request, and through which proxies. It removes the headers that only the gateway may
// set, and those that are for the gateway alone.
func (us *Service) prepareHeader(h http.Header, in *http.Request) {
	for name := range h {
		// CGI and WSGI would take Onced_Fence for Onced-Fence.
		switch http.CanonicalHeaderKey(strings.ReplaceAll(name, "_", "-")) {
		case protocol.OperationHeader, protocol.FenceHeader, protocol.AttemptHeader, protocol.SameAsHeader, protocol.FingerprintHeader, protocol.MethodHeader, protocol.PathHeader, protocol.OutcomeHeader, protocol.AllowSameHeader:
			delete(h, name)
		case protocol.TokenHeader:
			if us.HideToken {
				delete(h, name)
			}
		}
	}
	client, _, _ := net.SplitHostPort(in.RemoteAddr)
	h.Set("X-Forwarded-For", strings.Join(append(slices.Clone(h["X-Forwarded-For"]), client), ", "))
	if len(h["X-Forwarded-Host"]) == 0 && in.Host != "" { // a proxy before this gateway knows better
		h.Set("X-Forwarded-Host", in.Host)
	}
	if len(h["X-Forwarded-Proto"]) == 0 {
		h.Set("X-Forwarded-Proto", SchemeOf(in))
	}
	if lines := h["Forwarded"]; len(lines) > 0 {
		h["Forwarded"] = []string{strings.Join(append(slices.Clone(lines), forwarded(client, in.Host, SchemeOf(in))), ", ")}
	}
	h["Via"] = append(slices.Clone(h["Via"]), fmt.Sprintf("%d.%d %s", in.ProtoMajor, in.ProtoMinor, us.Pseudonym()))
	if _, ok := h["User-Agent"]; !ok {
		h["User-Agent"] = nil // otherwise net/http adds its own
	}
}

func SchemeOf(in *http.Request) string {
	if in.TLS != nil && in.TLS.HandshakeComplete { // a port may accept both HTTP and HTTPS
		return "https"
	}
	return "http"
}

// ForwardedHeader returns the header of in as the upstream gets it.
func (us *Service) ForwardedHeader(in *http.Request) http.Header {
	h := in.Header.Clone()
	RemoveHopByHop(h)
	us.prepareHeader(h, in)
	return h
}

// forwarded returns an element of the header Forwarded (RFC 7239).
func forwarded(client, host, proto string) string {
	if strings.Contains(client, ":") {
		client = "[" + client + "]"
	}
	return "for=" + quoted(client) + ";host=" + quoted(host) + ";proto=" + proto
}

// quoted returns s as a parameter value: bare if it is a token, otherwise in quotes.
func quoted(s string) string {
	if httpguts.ValidHeaderFieldName(s) { // every valid field name is a token
		return s
	}
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(s) + `"`
}

// ViaContains reports whether the header Via lists a gateway with this pseudonym. A request that
// already has our own is in a loop.
func ViaContains(h http.Header, pseudonym string) bool {
	for element := range strings.SplitSeq(strings.Join(h["Via"], ","), ",") {
		fields := strings.Fields(element)
		if len(fields) >= 2 && strings.EqualFold(fields[1], pseudonym) {
			return true
		}
	}
	return false
}
