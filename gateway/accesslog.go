package gateway

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/onced/onced/wire"
)

// logAccess writes one line of the access log. Replays and refusals never reach the service, so
// only this log shows them. The line has no path, key or credential, which may be personal data.
// It identifies the request by its operation: the id that the service got as Onced-Operation, and
// that `onced key find` takes.
func (g *Gateway) logAccess(x *exchange, took time.Duration) {
	address, _, _ := net.SplitHostPort(x.r.RemoteAddr)
	line := slog.NewRecord(time.Now(), slog.LevelInfo, "request", 0)
	line.Add("address", address, "method", x.r.Method, "route", x.routeName(), "outcome", string(x.outcome), "status", x.w.status, "ms", milliseconds(took))
	if x.upstreamTook > 0 {
		line.Add("upstream_ms", milliseconds(x.upstreamTook))
	}
	if x.key.Namespace != "" && x.key.Key != "" {
		line.Add("operation", x.key.Operation())
	}
	// The handler is called directly, so that the level of the log does not switch these lines off.
	_ = wire.Traced(g.log, x.r).Handler().Handle(context.Background(), line) // the log counts what it cannot write
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
