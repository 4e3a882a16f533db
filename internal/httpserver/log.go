// This file has the logging that the API and the gateway share: the access log, the audit log, trace ids and panics.

package httpserver

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"runtime/debug"
	"strings"
	"time"

	"github.com/onced/onced/internal/loglimit"
)

// Access has the fields of every line of the access log. A line never has a request's path, query, key,
// credential or body, which may be personal data.
type Access struct {
	Port    string // "api" or "gateway": a node may serve both
	Route   string // the pattern that the path has matched
	Outcome string // what the client got
	Status  int
	Took    time.Duration
}

// Log writes the line of r, whatever the level of log. more are further fields, as names and values.
func (a Access) Log(log *slog.Logger, r *http.Request, more ...any) {
	address, _, _ := net.SplitHostPort(r.RemoteAddr)
	line := slog.NewRecord(time.Now(), slog.LevelInfo, "request", 0)
	line.Add("address", address, "method", r.Method, "route", a.Route, "outcome", a.Outcome, "status", a.Status, "ms", Milliseconds(a.Took))
	line.Add(more...)
	line.Add("port", a.Port)
	_ = Traced(log, r).Handler().Handle(context.Background(), line) // the log counts what it cannot write
}

// Milliseconds returns d as the access log shows it.
func Milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// Audit is a log of who did what. A nil Audit writes nothing.
type Audit struct {
	log      *slog.Logger
	refusals loglimit.Throttle
}

const maxRefusalsLogged = 10

func NewAudit(log *slog.Logger) *Audit {
	return &Audit{log: log, refusals: loglimit.Throttle{Most: maxRefusalsLogged}}
}

// Refused reports whether a status means that the caller is unknown, or may not do this.
func Refused(status int) bool {
	return status == http.StatusUnauthorized || status == http.StatusForbidden
}

// Write writes one line. token is the name of the caller's token, and target what the call is
// about. Anyone can cause refusals, so at most maxRefusalsLogged of them are logged a second. The
// next one says how many were left out.
func (a *Audit) Write(r *http.Request, token, route, target string, status int) {
	if a == nil {
		return
	}
	address, _, _ := net.SplitHostPort(r.RemoteAddr)
	attrs := []any{"token", token, "address", address, "method", r.Method, "route", route, "target", target, "status", status}
	if Refused(status) {
		missed, ok := a.refusals.Allow(time.Now())
		if !ok {
			return
		}
		attrs = append(attrs, "unlogged", missed)
	}
	Traced(a.log, r).Info("audit", attrs...)
}

// traceparent matches the header of W3C Trace Context: version, trace id, and what later versions add.
var traceparent = regexp.MustCompile(`^([0-9a-f]{2})-([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}(-.*)?$`)

// Traced returns log with the trace id of r as trace_id. By that name, tools find the log lines of
// a trace. If r has none, it returns log.
func Traced(log *slog.Logger, r *http.Request) *slog.Logger {
	m := traceparent.FindStringSubmatch(r.Header.Get("Traceparent"))
	// Not valid are the version ff, more fields in version 00, and a trace id of only zeros.
	if m == nil || m[1] == "ff" || m[1] == "00" && m[3] != "" || strings.Trim(m[2], "0") == "" {
		return log
	}
	return log.With("trace_id", m[2])
}

// Panicked logs the stack if cause, the result of recover, is a panic, and reports whether it is.
// If part of the response was sent, or cause is http.ErrAbortHandler, it panics to end the connection.
func Panicked(cause any, sent bool, log *slog.Logger, message string, r *http.Request, route string) bool {
	if cause != nil && cause != http.ErrAbortHandler {
		Traced(log, r).Error(message, "route", route, "method", r.Method, "panic", cause, "stack", string(debug.Stack()))
	}
	if cause == http.ErrAbortHandler || cause != nil && sent {
		panic(http.ErrAbortHandler)
	}
	return cause != nil
}

// WarnThrottled logs a warning if limit allows it. The line says how many were left out before it.
func WarnThrottled(limit *loglimit.Throttle, log *slog.Logger, message string, args ...any) {
	if missed, ok := limit.Allow(time.Now()); ok {
		log.Warn(message, append(args, "unlogged", missed)...)
	}
}
