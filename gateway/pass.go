package gateway

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/onced/onced/gateway/upstream"
	"github.com/onced/onced/internal/pool"
	"github.com/onced/onced/wire"
)

// passThrough forwards a request without a key as any reverse proxy does: bodies are streamed in
// both directions, and nothing is recorded. A client that closes its sending side may still read
// the response. So the request goes on, until nothing was written to the client for gracePeriod.
func (g *Gateway) passThrough(x *exchange) error {
	x.outcome = passed
	gracePeriod := g.fallback.Timeout // a POST may do work that its client counts on
	switch {
	case pool.IsSafe(x.r.Method):
		gracePeriod = g.goneTimeout
	case x.route != nil:
		gracePeriod = x.route.Timeout
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(x.r.Context()))
	defer cancel()
	defer x.w.endWhenGone(x.r.Context(), gracePeriod, cancel)() // watches from now until we return
	r := x.r.WithContext(ctx)
	if x.body != nil { // it was read to look for a key
		x.attachBody(r)
	} else if r.ContentLength != 0 {
		x.w.upload = &upstream.Upload{ReadCloser: r.Body}
		r.Body = x.w.upload
	}
	g.pass.ServeHTTP(x.w, r)
	// The status stays 0 after a switch of protocols, such as to WebSocket: there is no upload to end.
	if x.w.upload != nil && !x.w.upload.Ended.Load() && x.w.status != 0 {
		g.endUpload(x)
	}
	return nil
}

// goneTimeout is how long a GET or another safe request goes on after its client has closed its
// side of the connection. Ending it loses nothing, and it may be expensive for the upstream.
const goneTimeout = 5 * time.Second

// endUpload limits the wait for a client that has its response, but has not sent its whole body.
// After the handler returns, net/http reads some more of that body before it closes the connection.
func (g *Gateway) endUpload(x *exchange) {
	// The request to the upstream may still be reading the body. Interrupt that read with a deadline
	// in the past. If net/http had to interrupt it, it would also clear the deadline that we set below.
	control := http.NewResponseController(x.w)
	_ = control.SetReadDeadline(time.Unix(1, 0))
	x.w.upload.Reading.Lock() // waits until the interrupted read has returned
	defer x.w.upload.Reading.Unlock()
	_ = control.SetReadDeadline(time.Now().Add(g.bodyTimeout))
	x.w.closeGently() // closing at once would reset the connection, and might lose the response
}

// passFailed answers the client if the upstream gave no response to a request that was passed through.
func (g *Gateway) passFailed(w http.ResponseWriter, r *http.Request, err error) {
	if r.Context().Err() == nil {
		wire.Traced(g.log, r).Warn("no response from the upstream to a pass-through request", "method", r.Method, "err", err)
	}
	p := wire.UpstreamFailed
	if errors.Is(err, upstream.ErrUnreachable) {
		p = wire.UpstreamUnreachable
	}
	w.(*responseWriter).refuse(p)
}

// ServiceIsUp reports whether an instance of the service can take requests.
func (g *Gateway) ServiceIsUp(ctx context.Context) bool { return g.upstreams.IsUp(ctx) }
