package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/protocol"
)

// This file runs a gateway and its health checks, for both `onced gateway` and `onced serve`.

// gatewayServer is a gateway and its HTTP server, in a process of its own or in that of a node. The
// zero value stands for a node without a gateway.
type gatewayServer struct {
	gateway *gateway.Gateway
	server  *http.Server
	served  chan error    // gets the server's error, and is closed after it
	longest time.Duration // how long a request may take
	log     *slog.Logger
}

// startGateway starts a gateway at a port. Every 10 s, it sends a digest of the gateway's settings
// and the problems of its routes to the cluster, which forgets a gateway that no longer reports.
// name identifies the gateway there. When ctx ends, the gateway becomes unready.
func (c *sharedFlags) startGateway(ctx context.Context, port net.Listener, cfg gateway.Config, name string, reportSettings func(context.Context, status.Gateway) error) (*gatewayServer, error) {
	g, err := gateway.New(cfg)
	if err != nil {
		return nil, err
	}
	cutOff := func() bool { return false } // a gateway in a process of its own has no peers to lose
	if node, ok := cfg.Cluster.(*cluster.Node); ok {
		cutOff = node.CutOff // WithFailover then gives up early for callers that can try another node
	}
	s := &gatewayServer{gateway: g, served: make(chan error, 1), longest: c.longestRequest(), log: cfg.Log}
	proxy, ready := respond.WithFailover(g, cutOff), s.withUpstreamCheck(readyHandler(ctx, cfg.Cluster))
	s.server = gateway.NewHTTPServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == gatewayReadyPath {
			ready.ServeHTTP(w, r)
		} else {
			proxy.ServeHTTP(w, r)
		}
	}), cfg.Log)
	go func() {
		defer close(s.served)
		s.served <- s.server.Serve(port)
	}()
	self := status.Gateway{Name: name, Service: c.serviceName(), Version: version, Settings: protocol.HashHex(c.requestSettings(), 4), Upstream: upstreamDigest(cfg.Upstreams)}
	g.Go(func() { // g.Context ends when the gateway closes
		for g.Context.Err() == nil {
			self.Problems = g.Problems()
			if err := reportSettings(g.Context, self); err != nil {
				s.log.Debug("could not report the gateway's configuration to every node", "error", err)
			}
			holder.Sleep(g.Context, time.Second) // even if a problem comes and goes all the time
			select {
			case <-time.After(cluster.GatewayReports - time.Second):
			case <-g.ProblemsChanged():
			case <-g.Context.Done():
			}
		}
	})
	s.log.Info("serving gateway", "http", port.Addr().String(), "upstream", c.Upstream)
	return s, nil
}

// upstreamDigest returns a digest that two gateways share if they send to the same addresses. Some
// addresses may mean another service on each host: loopback, and names without a dot, such as
// "payments" in Kubernetes. For those, the digest includes the name of this host.
func upstreamDigest(upstreams []*url.URL) string {
	thisHost, _ := os.Hostname()
	var all []string
	for _, u := range upstreams {
		name, ip := u.String(), net.ParseIP(u.Hostname())
		if ip.IsLoopback() || ip.IsUnspecified() || ip == nil && !strings.Contains(u.Hostname(), ".") {
			name += " on " + thisHost
		}
		all = append(all, name)
	}
	slices.Sort(all)
	return protocol.HashHex(strings.Join(all, ","), 8)
}

// shutDown waits for the requests in flight, but no longer than one request may take. Then it
// closes the gateway.
func (s *gatewayServer) shutDown(ctx context.Context) {
	if s.server == nil {
		return
	}
	s.log.Info("the gateway is draining in-flight requests", "longest", s.longest)
	ctx, cancel := context.WithTimeout(ctx, s.longest)
	defer cancel()
	if err := s.gateway.Shutdown(ctx, s.server); err != nil {
		s.log.Warn("the gateway is stopping before all requests have finished", "error", err)
	}
	s.close()
}

// close ends the gateway at once, and waits until it has ended.
func (s *gatewayServer) close() {
	if s.server == nil {
		return
	}
	s.server.Close()
	s.gateway.Close()
	for range s.served {
	}
}

// shareOfFiles returns the number of open files that the process may have, divided by parts. It is
// at most 16384. Ports use it as the maximum number of clients.
func shareOfFiles(parts uint64) int {
	const most = 16384
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return most
	}
	return int(min(max(files.Cur/parts, 1), most))
}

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
