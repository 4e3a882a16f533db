package gateway

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"time"

	"github.com/onced/onced/gateway/upstream"
	"github.com/onced/onced/internal/rules"
)

// A response that is not recorded whole goes to the client piece by piece, after its claim has ended
// (run.go). Gateway.pass does the copying: it is the httputil.ReverseProxy for requests without a key,
// and knows how to flush, and to switch protocols.

// stream sends the body of res to the client. read is the part that was already read. After a 101 it
// connects the client with the upstream instead. upgrade names their new protocol, such as "websocket".
func (r *run) stream(res *http.Response, read []byte, upgrade string) {
	x := r.exchange
	res.Header = http.Header{} // the headers are already in x.w, and r.pass would add them again
	if res.StatusCode == http.StatusSwitchingProtocols {
		res.Header.Set("Connection", "Upgrade")
		res.Header.Set("Upgrade", upgrade)
		// When r.ctx ends, a past deadline ends the read. A silent client would otherwise block a shutdown.
		defer context.AfterFunc(r.ctx, func() { _ = http.NewResponseController(x.w).SetReadDeadline(time.Unix(1, 0)) })()
	} else {
		defer r.prepareStream(res, read)()
	}
	// r.pass finds the response in the context. It sends no request, and only streams the body.
	r.pass.ServeHTTP(x.w, x.r.WithContext(upstream.WithResponse(r.ctx, res)))
}

// prepareStream makes res.Body return the bytes in read first, and then the rest. The whole body has no
// time limit. But each piece must come from the upstream within the route's Timeout, and the client must
// read it within writeTimeout.
//
// Server-sent events are the exception: the upstream may pause them for any time. Such a stream ends when
// the client has disconnected. Call end after the body is sent.
func (r *run) prepareStream(res *http.Response, read []byte) (end func()) {
	x := r.exchange
	releaseRequest := func() { // frees the buffers before the rest is streamed, which may take hours
		x.body = nil
		r.releaseBuffers(x)
	}
	stream := &streamedBody{Reader: io.MultiReader(bytes.NewReader(read), atEOF(releaseRequest), res.Body), timer: r.timer, pieceTimeout: x.route.Timeout}
	res.Body = stream
	if rules.IsEventStream(x.w.Header()) {
		stream.pieceTimeout = 0
		return x.w.endWhenGone(x.r.Context(), x.route.Timeout, func() { r.cancel(context.Canceled) })
	}
	return func() {}
}

// streamedBody is the body of a response that goes to the client piece by piece.
type streamedBody struct {
	io.Reader
	timer        *time.Timer   // cancels the request to the upstream; runs only while we wait for it
	pieceTimeout time.Duration // the limit for one piece; 0 means none
}

func (s *streamedBody) Read(b []byte) (int, error) {
	if s.pieceTimeout > 0 {
		s.timer.Reset(s.pieceTimeout)
		defer s.timer.Stop()
	}
	return s.Reader.Read(b)
}

// Close reads the rest if the client has disconnected, so that the upstream can finish its work.
func (s *streamedBody) Close() error {
	if s.pieceTimeout > 0 {
		s.timer.Reset(s.pieceTimeout)
		_, _ = io.Copy(io.Discard, s.Reader)
	}
	return nil
}

// atEOF is a function that acts as an empty reader. An io.MultiReader calls it after the readers before it.
type atEOF func()

func (f atEOF) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}
