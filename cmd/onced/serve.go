package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/onced/onced/api"
	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/configcheck"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/link"
	"github.com/onced/onced/internal/logging"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/timers"
)

// This file runs `onced serve`. settings_flags.go declares serveCmd, its flags.

// A node stops in less than 30 s. Only a gateway in it may need longer, for its requests.
const (
	transferTimeout = 10 * time.Second // after the signal, for another node to become leader
	stopTimeout     = 20 * time.Second // after the signal, for the requests to the API to end
	closeTimeout    = 8 * time.Second  // after that, for the store and the log to close
)

// Run opens the certificates and ports, then the node of the cluster, then the API and perhaps a
// gateway in the same process. It serves until the process gets a signal to stop, or the node
// fails.
func (c *serveCmd) Run(s *console.Session) error {
	log, metrics, err := c.setUpProcess(s, c.configErrors(), c.Config)
	if err != nil {
		return err
	}
	metrics.MustRegister(c.settingsInfo())
	memory := c.applyMemoryLimit(log)
	certificates, err := c.openCertificates(log, metrics)
	if err != nil {
		return &settingsError{err}
	}
	defer certificates.Close()
	// Listen first, so that a port that is already in use is reported before we touch the disk.
	// Clients that connect before the node is ready wait in the backlog.
	listener, err := listen(s.Ctx, "--http-addr", c.HTTPAddr)
	if err != nil {
		return err
	}
	defer listener.Close()
	var gatewayListener net.Listener
	if c.GatewayAddr != "" {
		if gatewayListener, err = listen(s.Ctx, "--gateway-addr", c.GatewayAddr); err != nil {
			return err
		}
		defer gatewayListener.Close()
	}
	settings := c.clusterConfig(certificates, log, metrics)
	settings.CacheBytes = memory.cache()
	node, err := cluster.Open(s.Ctx, settings)
	if errors.As(err, new(*peer.OtherNodeError)) || errors.Is(err, fsm.ErrLaterRelease) { // a restart would not help
		return &settingsError{err}
	}
	if err != nil {
		return err
	}
	health, err := c.listenForHealth(s.Ctx) // before the gateway takes requests, which this error would cut off
	if err != nil {
		return errors.Join(err, node.Close())
	}
	if health != nil {
		defer health.Close()
	}
	audit := httpserver.NewAudit(logging.New(s.Stderr, "json", slog.LevelInfo).With("node", c.NodeID))
	proxy := &gatewayServer{} // without --upstream it stays empty, and does nothing
	if gatewayListener != nil {
		// A gateway reports itself for `onced status`. This one needs no HTTP call for that.
		report := func(_ context.Context, g status.Gateway) error { node.HearGateway(g); return nil }
		port := httpserver.NodeListener(gatewayListener, c.maxConnections(), securePort(certificates, "gateway", c.GatewayTLS), node.NewKeys().Overloaded)
		if proxy, err = c.startGateway(s.Ctx, port, c.gatewayConfig(node, audit, log, metrics), c.NodeID, report); err != nil {
			return errors.Join(err, node.Close())
		}
	}
	stopHealth := serveHealth(s.Ctx, health, node, proxy, metrics, log)
	defer stopHealth()
	handler := proxy.withUpstreamCheck(api.New(c.apiConfig(node, certificates, audit, log, metrics)))
	// link adds connections that carry many commands of a gateway. WithFailover responds with 503 early while
	// this node is cut off, if the caller can try another node.
	server := link.NewServer(api.NewHTTPServer(respond.WithFailover(handler, node.CutOff)))
	// What net/http logs itself only matters for debugging, such as clients that disconnect.
	server.ErrorLog = slog.NewLogLogger(log.Handler(), slog.LevelDebug)
	log.Info("serving", "version", version, "build", builtWith(), "node", c.NodeID, "http", listener.Addr().String(), "raft", c.RaftAddr, "data", c.DataDir)
	apiPort := httpserver.NodeListener(listener, c.maxConnections(), securePort(certificates, "api", c.TLS != ""), node.NewKeys().Overloaded)
	return c.serve(s.Ctx, server, proxy, apiPort, node, log)
}

// setUpProcess is the first step of both a node and a gateway. It fails if the settings have
// errors, and logs those that are tolerated. It tunes the garbage collector, and returns the log
// and a registry with the metrics of the process. files are those that the process has read so far.
func (c *sharedFlags) setUpProcess(s *console.Session, errs configcheck.Errors, files ...string) (*slog.Logger, *prometheus.Registry, error) {
	warnings, err := c.splitErrors(errs)
	if err != nil {
		return nil, nil, &settingsError{err}
	}
	tuneGC()
	log, metrics := logging.New(s.Stderr, c.LogFormat, c.LogLevel), prometheus.NewRegistry()
	coarsenTimers(s.Ctx, log, files...) // whatever is logged before this would be logged twice
	c.logWarnings(log, warnings)
	metrics.MustRegister(buildInfo(), logging.DroppedLines, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return log, metrics, nil
}

// logWarnings logs the tolerated errors, and the settings that are not in force.
func (c *sharedFlags) logWarnings(log *slog.Logger, warnings []error) {
	for _, w := range c.notInForce() {
		warnings = append(warnings, w)
	}
	for _, w := range warnings {
		log.Warn("configuration warning", "error", w)
	}
}

// settingsInfo is the metric of the alert OncedNodesDiffer. Its digest leaves out a built-in gateway, which
// not every node needs to run.
func (c *serveCmd) settingsInfo() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "onced_settings_info", Help: "Always 1. The labels have --ttl and --lease, which must be the same on all nodes, and a digest of those and --unique.",
		ConstLabels: prometheus.Labels{"digest": protocol.HashHex(c.settingsForKeys(c.Unique), 4), "ttl": c.Default.TTL.String(), "lease": c.Lease.String()},
	}, func() float64 { return 1 })
}

// coarsenTimers saves CPU time. On Linux it executes this program again, from main, which reads the files
// again. So it does nothing if one of them is no regular file: a pipe would be empty the second time.
func coarsenTimers(ctx context.Context, log *slog.Logger, files ...string) {
	for _, file := range files {
		if info, err := os.Stat(file); file != "" && (err != nil || !info.Mode().IsRegular()) {
			return
		}
	}
	if err := timers.Coarsen(ctx); err != nil {
		log.Info("could not increase the timer slack, so the process will use more CPU", "error", err)
	}
}

func listen(ctx context.Context, flag, addr string) (net.Listener, error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("%s %s is already in use: stop the process that listens on it, or choose another port", flag, addr)
	case err != nil:
		return nil, fmt.Errorf("listen on %s: %w", flag, err)
	}
	return listener, nil
}

// serve runs server until ctx ends or something fails, and then stops everything in order.
func (c *serveCmd) serve(ctx context.Context, server *link.Server, proxy *gatewayServer, listener net.Listener, node *cluster.Node, log *slog.Logger) error {
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	var fault error
	select {
	case <-ctx.Done():
		log.Info("stopping", "cause", context.Cause(ctx))
		c.drain(context.WithoutCancel(ctx), server, proxy, node, log)
	case err := <-node.Fatal():
		fault = fmt.Errorf("node %s cannot continue: %w", c.NodeID, err)
		if errors.Is(err, fsm.ErrLaterRelease) || errors.Is(err, cluster.ErrUniqueFlag) {
			fault = &settingsError{fault}
		}
		server.Close()
	case err := <-served:
		fault = fmt.Errorf("serve HTTP: %w", err)
		served <- err // for the receive after the select, which waits for Serve to return
	case err := <-proxy.served:
		fault = fmt.Errorf("serve gateway: %w", err)
		server.Close()
	}
	<-served
	proxy.close()
	if err := closeNode(node); err != nil && fault == nil {
		fault = fmt.Errorf("close node: %w", err)
	}
	if fault == nil {
		log.Info("stopped")
	}
	return fault
}

// maxConnections returns the maximum number of clients of each port. Half of the open files that
// the process may have are for the store, the log and the peers. The other half is for clients.
// With a gateway, three kinds of connections share it: from clients of the API, from clients of the
// gateway, and to the service.
func (c *serveCmd) maxConnections() int {
	if c.GatewayAddr != "" {
		return shareOfFiles(6) // a third of that half
	}
	return shareOfFiles(2)
}

// closeNode gives up after closeTimeout, as a disk may hang. The process then ends with the node open.
func closeNode(node *cluster.Node) error {
	closed := make(chan error, 1)
	go func() { closed <- node.Close() }()
	select {
	case err := <-closed:
		return err
	case <-time.After(closeTimeout):
		return fmt.Errorf("it did not stop within %v", closeTimeout)
	}
}

// drain makes the node unready, and transfers its leadership. --drain-delay runs meanwhile. After both,
// the node refuses new connections, and finishes the requests in flight. If time runs out, that is
// only logged: the stop still succeeds.
func (c *serveCmd) drain(ctx context.Context, server *link.Server, proxy *gatewayServer, node *cluster.Node, log *slog.Logger) {
	untilCutOff, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	delayOver := time.After(c.DrainDelay)
	transferring, cancelTransfer := context.WithTimeout(ctx, transferTimeout)
	defer cancelTransfer()
	if err := node.Drain(transferring); err != nil {
		log.Warn("leadership was not transferred: the other nodes will elect a leader", "error", err)
	}
	<-delayOver
	var both sync.WaitGroup
	both.Go(func() { proxy.shutDown(ctx) })
	both.Go(func() {
		if err := server.Shutdown(untilCutOff); err != nil {
			log.Warn("in-flight requests were aborted at shutdown", "after", stopTimeout, "error", err)
			server.Close()
		}
	})
	both.Wait()
}

// openCertificates returns the node's certificates, or nil if all ports use plain text.
func (c *serveCmd) openCertificates(log *slog.Logger, metrics prometheus.Registerer) (*cert.Keeper, error) {
	if c.TLS == "" && c.HTTPCert == "" {
		return nil, nil
	}
	if c.TLSMigration {
		log.Warn("plaintext connections and unauthenticated clients are still accepted: remove --tls-migration once onced_plain_connections_total and onced_anonymous_requests_total stay at 0 after a rolling restart")
	}
	cfg := cert.Config{File: c.TLS, Cert: c.HTTPCert, Key: c.HTTPKey, Migration: c.TLSMigration, Node: c.NodeID, Log: log, Metrics: metrics}
	for _, addr := range []string{c.HTTPAddr, c.GatewayAddr, c.RaftAdvertise} {
		host, _, _ := net.SplitHostPort(addr)
		if ip := net.ParseIP(host); ip != nil && !ip.IsUnspecified() {
			cfg.Addrs = append(cfg.Addrs, ip)
		}
	}
	return cert.Open(cfg)
}

// securePort returns the TLS setup of a port for clients, or nil for plain text.
func securePort(certificates *cert.Keeper, name string, on bool) httpserver.SecurePort {
	if !on {
		return nil
	}
	return func(conn net.Conn) *cert.Conn { return certificates.ClientConn(name, conn) }
}
