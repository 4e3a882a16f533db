package wire

import (
	"net/http"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/rules"
)

// WithFailover serves callers that can try another node, and say so with rules.FailoverHeader. While
// this node is cut off from its peers, which cutOff reports, it gives up on their requests after 1 s
// instead of 10 s, and answers 503. next does not see the header.
func WithFailover(next http.Handler, cutOff func() bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		values := r.Header[rules.FailoverHeader]
		if len(values) == 0 {
			next.ServeHTTP(w, r)
			return
		}
		delete(r.Header, rules.FailoverHeader)
		fw := &failoverWriter{ResponseWriter: w, cutOff: cutOff, forProxy: values[0] == rules.FailoverProxy}
		next.ServeHTTP(fw, r.WithContext(fw.failover.Context(r.Context())))
	})
}

// failoverWriter adds rules.CutOffHeader to the answers of a node that is cut off.
// For HAProxy it also swaps two statuses. HAProxy tries another node after a 425, but not after a 503,
// which may be the service's answer. So giving up is sent as 425, and a 425 of the service as 503.
type failoverWriter struct {
	http.ResponseWriter
	failover cluster.Failover // the cluster finds it in the context, and notes there if it gave up
	cutOff   func() bool
	forProxy bool // the caller is HAProxy: see rules.FailoverProxy
}

func (w *failoverWriter) WriteHeader(status int) {
	gaveUp := w.failover.GaveUp()
	if gaveUp || w.cutOff() {
		w.Header().Set(rules.CutOffHeader, "true")
	}
	switch {
	case !w.forProxy:
	case gaveUp && status == http.StatusServiceUnavailable:
		status = http.StatusTooEarly
	case status == http.StatusTooEarly: // the service's own 425 must not make the proxy retry
		status = http.StatusServiceUnavailable
		w.Header().Set(rules.FailoverHeader, rules.FailoverProxy) // tells HAProxy to send the client 425
	}
	w.ResponseWriter.WriteHeader(status)
}

// Unwrap is for http.ResponseController.
func (w *failoverWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
