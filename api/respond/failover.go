package respond

import (
	"net/http"
	"strconv"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/protocol"
)

// WithFailover serves callers that can try another node or gateway: see protocol.FailoverHeader. next does
// not see that header. cutOff reports whether this node is partitioned from its peers.
func WithFailover(next http.Handler, cutOff func() bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		values := r.Header[protocol.FailoverHeader]
		if len(values) == 0 {
			next.ServeHTTP(w, r)
			return
		}
		delete(r.Header, protocol.FailoverHeader)
		fw := &failoverWriter{ResponseWriter: w, cutOff: cutOff, mode: values[0]}
		switch {
		case fw.mode == protocol.FailoverClose && r.ContentLength < 0:
			// The load balancer streams this body, so it could repeat the request only with a part of it.
			next.ServeHTTP(w, r)
		case fw.mode == protocol.FailoverClose, fw.mode == protocol.FailoverNginx:
			next.ServeHTTP(fw, r)
		default:
			next.ServeHTTP(fw, r.WithContext(fw.failover.Context(r.Context())))
		}
	})
}

// NoteUnsent says that the error which w is about to get leaves no trace: the service could not be
// reached, and the key is free. So a load balancer may send the request to another gateway.
func NoteUnsent(w http.ResponseWriter) {
	if fw, ok := w.(*failoverWriter); ok {
		fw.unsent = true
	}
}

// NoteHeld says that the 503 which w is about to get ends the wait for a unique field, or refuses a list that
// would wait. The node is healthy, so a load balancer must not avoid it.
func NoteHeld(w http.ResponseWriter) {
	if fw, ok := w.(*failoverWriter); ok {
		fw.held = true
	}
}

// IsCutOff reports whether a response to w would have protocol.CutOffHeader now.
func IsCutOff(w http.ResponseWriter) bool {
	fw, ok := w.(*failoverWriter)
	return ok && (fw.failover.GaveUp() || fw.cutOff())
}

// failoverWriter writes the response to a request with protocol.FailoverHeader.
type failoverWriter struct {
	http.ResponseWriter
	mode     string           // the header's value
	failover cluster.Failover // the cluster finds it in the context, and notes there if it gave up
	cutOff   func() bool
	unsent   bool // see NoteUnsent
	held     bool // see NoteHeld
	bodiless bool // see protocol.FailoverNginxNodes
}

func (w *failoverWriter) WriteHeader(status int) {
	gaveUp := w.failover.GaveUp()
	if IsCutOff(w) {
		w.Header().Set(protocol.CutOffHeader, "true")
	}
	var retry, substitute int // the status after which the caller tries elsewhere, and what stands in for it otherwise
	switch w.mode {
	case protocol.FailoverProxy:
		retry, substitute = http.StatusTooEarly, http.StatusServiceUnavailable
	case protocol.FailoverNginx:
		retry, substitute = http.StatusTooManyRequests, http.StatusServiceUnavailable
	}
	switch {
	case w.unsent && w.mode == protocol.FailoverClose:
		panic(http.ErrAbortHandler)
	case w.mode == protocol.FailoverNginxNodes && status == http.StatusServiceUnavailable && (w.held || asksForAPause(w.Header())):
		status, w.bodiless = protocol.StatusOverloaded, true
		w.Header().Set("Content-Length", "0")
	case retry == 0:
	case w.unsent:
		w.Header().Set(protocol.CutOffHeader, strconv.Itoa(status))
		status = retry
	case gaveUp && status == http.StatusServiceUnavailable:
		status = retry
	case status == retry:
		w.Header().Set(protocol.FailoverHeader, w.mode)
		status = substitute
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *failoverWriter) Write(b []byte) (int, error) {
	if w.bodiless {
		return len(b), nil
	}
	return w.ResponseWriter.Write(b)
}

// asksForAPause tells the 503 of an overloaded node from those that another node may not send.
func asksForAPause(h http.Header) bool {
	seconds, _ := strconv.Atoi(h.Get("Retry-After"))
	return seconds > 1
}

// Unwrap is for http.ResponseController.
func (w *failoverWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
