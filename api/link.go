package api

import (
	"net/http"

	"github.com/onced/onced/internal/link"
	"github.com/onced/onced/internal/protocol"
)

// This file lets the Go library send its creates over a link (client/link.go).

// offerLink tells the sender of a create, if it asks, that it can open a link.
func offerLink(x *exchange) {
	if x.r.Header.Get(link.OfferHeader) == link.Protocol && !proxied(x.r) {
		x.Header().Set(link.OfferHeader, link.Protocol)
	}
}

// proxied reports whether r says that it came through a proxy. Such a request gets no link. A load
// balancer could not spread, retry or limit the creates in a link, and one node would get them all.
func proxied(r *http.Request) bool {
	return r.Header["X-Forwarded-For"] != nil || r.Header["Forwarded"] != nil || r.Header["Via"] != nil
}

// methodFor returns the method that serves r. GET /create exists only as the upgrade to a link.
func (rt *route) methodFor(r *http.Request) (method, bool) {
	m, ok := rt.methods[r.Method]
	if !ok && rt.path == "/create" && link.Asked(r) && !proxied(r) {
		return method{handle: (*server).linkForCreates, access: Client}, true
	}
	return m, ok
}

func (s *server) linkForCreates(x *exchange) error {
	if !link.Accept(x.ResponseWriter, x.r, protocol.ReplayedHeader, "Retry-After") { // the node is stopping
		x.Header().Set("Allow", http.MethodPost)
		return protocol.MethodNotAllowed
	}
	x.status = http.StatusSwitchingProtocols
	return nil
}
