package gateway

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"time"

	"github.com/onced/onced/internal/rules"
)

// An answer that is not recorded whole goes to the client piece by piece, after its claim has ended
// (run.go). Gateway.pass does the copying: it is the httputil.ReverseProxy for requests without a key,
// and knows how to flush, and to switch protocols.

// stream streams the body of res to the client. read is the part that was already read. After a 101
// it connects the client with the upstream, which has switched to the protocol upgrade.
func (r *run) stream(res *http.Response, read []byte, upgrade string) {
	x := r.exchange
	res.Header = http.Header{} // setHeader has copied it, and r.pass would add it again
	if res.StatusCode == http.StatusSwitchingProtocols {
		res.Header.Set("Connection", "Upgrade")
		res.Header.Set("Upgrade", upgrade)
		// A client that sends nothing and does not close must not keep the gateway from stopping.
		defer context.AfterFunc(r.ctx, func() { _ = http.NewResponseController(x.w).SetReadDeadline(time.Unix(1, 0)) })()
	} else {
		defer r.prepareStream(res, read)()
	}
	// r.pass finds the answer in the context. It sends no request, and only streams the body.
	r.pass.ServeHTTP(x.w, x.r.WithContext(context.WithValue(r.ctx, answerKey{}, res)))
}

// prepareStream puts read back before the body of res, and sets its time limits. There is none for the
// whole. But each piece must come from the upstream within the route's Timeout, and the client must
// read it within writeTimeout.
//
// The upstream may pause an event stream for any time. The stream ends when the client has
// disconnected. Call end after the body.
func (r *run) prepareStream(res *http.Response, read []byte) (end func()) {
	x := r.exchange
	releaseRequest := func() { // once read is sent: the rest may take hours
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

// streamedBody is the body of an answer that goes to the client piece by piece.
type streamedBody struct {
	io.Reader
	timer        *time.Timer   // runs only while we wait for the upstream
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

// atEOF is an empty reader for an io.MultiReader. It is called once all before it has been read.
type atEOF func()

func (f atEOF) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}
