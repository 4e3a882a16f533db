package link

import "net/http"

// Transport marks the transport of one of onced's own commands. Package client treats it like its default
// one, and opens links through it. Any other program's transport must see every request.
type Transport struct{ http.RoundTripper }

// CloseIdleConnections passes on the call of an http.Client.
func (t Transport) CloseIdleConnections() {
	(&http.Client{Transport: t.RoundTripper}).CloseIdleConnections()
}

// Allowed reports whether c has a Transport.
func Allowed(c *http.Client) bool {
	_, ok := c.Transport.(Transport)
	return ok
}
