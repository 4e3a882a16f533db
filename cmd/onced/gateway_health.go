package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/protocol"
)

// gatewayReadyPath is /readyz on the port for clients. Caddy cannot check another port for each gateway.
const gatewayReadyPath = "/.well-known/onced/readyz"

// listenForHealth opens --metrics-addr. It returns nil if that is not set.
func (c *sharedFlags) listenForHealth(ctx context.Context) (net.Listener, error) {
	if c.MetricsAddr == "" {
		return nil, nil
	}
	return listen(ctx, "--metrics-addr", c.MetricsAddr)
}

// serveHealth serves the listener of listenForHealth until stop is called. It does nothing if that is nil.
func serveHealth(ctx context.Context, listener net.Listener, nodes gateway.Cluster, proxy *gatewayServer, metrics prometheus.Gatherer, log *slog.Logger) (stop func()) {
	if listener == nil {
		return func() {}
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { sendHealth(w, "live") })
	mux.Handle("GET /readyz", proxy.withUpstreamCheck(readyHandler(ctx, nodes)))
	server := gateway.NewHTTPServer(mux, log)
	go func() { _ = server.Serve(listener) }() // it returns when stop closes the server
	return func() { server.Close() }
}

// readyHandler says whether a gateway is ready. When ctx ends, the process stops, and the gateway is unready.
//
// Once the gateway has reached the cluster, it stays ready even if it loses the connection.
// Otherwise all gateways of a service would become unready at the same moment, although they can
// still serve requests without a key.
func readyHandler(ctx context.Context, nodes gateway.Cluster) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		switch {
		case ctx.Err() != nil:
			protocol.Unavailable.With("this gateway is stopping").Write(w)
		case len(nodes.Meta().GetClusterId()) == 0:
			protocol.Unavailable.With("this gateway has not reached the cluster yet").Write(w)
		default:
			sendHealth(w, "ready")
		}
	}
}

// withUpstreamCheck fails a readiness check with the header "Onced-Check: upstream" while the service is
// down. The load balancer must ask for that: a gateway without a service still replays, and only a load
// balancer that falls back to unready gateways can use it when all instances are down.
func (s *gatewayServer) withUpstreamCheck(next http.Handler) http.Handler {
	if s.gateway == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked := (r.URL.Path == "/readyz" || r.URL.Path == gatewayReadyPath) && r.Header.Get("Onced-Check") == "upstream"
		if asked && !s.gateway.ServiceIsUp(r.Context()) {
			protocol.Unavailable.With("every upstream of this gateway is unreachable, or fails its health check").Write(w)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func sendHealth(w http.ResponseWriter, status string) {
	w.Header().Set("Content-Type", "application/json")
	fmt.Fprintf(w, `{"status":%q}`, status)
}
