package gateway

import (
	"context"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/gateway/upstream"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/protocol"
)

// responseWriter is an http.ResponseWriter that knows whether the header was sent. It gives up on a
// client that does not read.
type responseWriter struct {
	http.ResponseWriter
	status int // 0 until the header is sent
	// timeout is how long the client may take to read one piece of 32 KiB. After that, nothing more
	// is sent.
	timeout time.Duration
	// http10: the client uses HTTP/1.0, which has no 1xx responses (RFC 9110, section 15.2).
	http10 bool
	// closeAfter: the connection is closed after this response, because the request has no clear end
	// (hasClearEnd).
	closeAfter bool
	// upload is the request's body if it is streamed to the upstream, or nil.
	upload *upstream.Upload
	// pages says which web pages may read the gateway's own responses (CORS).
	pages protocol.Pages
	// protocol decides how errors look.
	protocol agentProtocol
	// echoed are headers of the request that every response repeats.
	echoed http.Header
	// form: a browser has submitted a form, so errors are pages. login is where it logs in, if the
	// service has said that its login has ended (browser.go).
	form  bool
	login string
	// cookies are the Set-Cookie lines of the identity response.
	cookies []string
	// refusal is the gateway's own error, if the client got one (problems.go).
	refusal error
	// goneTimer ends the request if its client has probably disconnected. See endWhenGone.
	goneTimeout time.Duration
	goneTimer   *time.Timer
}

// hasClearEnd reports whether every proxy sees the end of r at the same byte as net/http. After any
// other request we close the connection (RFC 9112, section 6.1).
//
// Closing it prevents request smuggling. For example, a request has "Content-Length: 40" and
// "Transfer-Encoding: chunked". Its body is an empty chunk, followed by "GET /admin HTTP/1.1". A
// careless proxy in front of us sees one request of 40 bytes. net/http reads chunks, and would take
// the rest for a second request, which the proxy has never checked.
func hasClearEnd(r *http.Request) bool {
	return len(r.TransferEncoding) == 0 && r.ProtoAtLeast(1, 1)
}

// endWhenGone calls end if the client has probably disconnected. halfClosed ends when the client
// closes its sending side. Such a client may still read the response: only a write shows whether it
// does. So from then on, end is called if timeout passes without a write.
func (w *responseWriter) endWhenGone(halfClosed context.Context, timeout time.Duration, end func()) (stop func()) {
	w.goneTimeout, w.goneTimer = timeout, time.AfterFunc(timeout, end)
	w.goneTimer.Stop() // it runs only once the client has half-closed
	stopWatching := context.AfterFunc(halfClosed, func() { w.goneTimer.Reset(timeout) })
	return func() { stopWatching(); w.goneTimer.Stop() }
}

// WriteHeader implements http.ResponseWriter. After a status of 1xx, except 101, the response is
// still to come.
func (w *responseWriter) WriteHeader(status int) {
	if status >= 200 || status == http.StatusSwitchingProtocols {
		w.status = status
		maps.Copy(w.Header(), w.echoed)
		if len(w.cookies) > 0 { // first, as the service's own are newer, and the last one counts
			w.Header()["Set-Cookie"] = slices.Concat(w.cookies, w.Header()["Set-Cookie"])
		}
		protocol.KeepType(w.Header())
		if w.closeAfter || w.upload != nil && !w.upload.Ended.Load() {
			w.Header().Set("Connection", "close")
		}
	} else if w.http10 {
		return
	}
	_ = w.setWriteDeadline() // for a response without a body; it fails if the client has disconnected
	w.ResponseWriter.WriteHeader(status)
}

func (w *responseWriter) setWriteDeadline() error {
	return httpserver.BoundWrite(w.ResponseWriter, w.timeout)
}

// Write implements io.Writer. It sends b in pieces, and each has its own time limit.
func (w *responseWriter) Write(b []byte) (int, error) {
	if w.status == 0 {
		w.WriteHeader(http.StatusOK)
	}
	if w.goneTimer != nil && w.goneTimer.Stop() { // it was running, so start it anew after this write
		defer w.goneTimer.Reset(w.goneTimeout)
	}
	return httpserver.WritePieces(w.ResponseWriter, b, w.timeout)
}

// FlushError implements Flush for http.ResponseController.
func (w *responseWriter) FlushError() error {
	if err := w.setWriteDeadline(); err != nil {
		return err
	}
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// closeGently makes net/http wait half a second between the response and closing the connection. If
// the client still sends, closing resets the connection, and the client may lose the response. After
// Expect: 100-continue, net/http (go1.27) only waits if a MaxBytesReader has reached its limit. So
// closeGently makes one reach it.
func (w *responseWriter) closeGently() {
	_, _ = io.ReadAll(http.MaxBytesReader(w.ResponseWriter, io.NopCloser(strings.NewReader("x")), 0))
}

// refuse sends one of the gateway's own errors.
func (w *responseWriter) refuse(p *protocol.Problem) {
	if p == protocol.UpstreamUnreachable {
		respond.NoteUnsent(w.ResponseWriter)
	}
	w.pages.Allow(w.Header())
	switch {
	case w.protocol != "":
		w.protocol.refuse(w, p)
	case w.form:
		w.showPage(p)
	default:
		p.ForCallers().Write(w)
	}
}

// Unwrap implements the other methods of http.ResponseController.
func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
