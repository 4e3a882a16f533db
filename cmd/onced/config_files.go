package main

import (
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/cert"
)

// fileCheck is the flag --read-files of `onced config print` and `onced config gateway`. It is off by
// default, since a configuration is often checked on a host that does not have its secrets.
type fileCheck struct {
	ReadFiles bool `nosetting:"" help:"Also read the certificates, the token and the other secrets that the configuration names, and fail if one would prevent the start on this host."`
}

// readFiles reads the files that a node reads at its start, apart from its data.
func (c *serveCmd) readFiles() error { return c.readSharedFiles(c.TLS, c.NodeID) }

// readFiles reads the files that a gateway reads at its start.
func (c *gatewayCmd) readFiles() error {
	if _, _, err := c.readCredentials(); err != nil {
		return err
	}
	return c.readSharedFiles("", "")
}

// readSharedFiles reads the certificates, and the secrets for outcome checks. Only a node has a cluster file and an ID.
func (c *sharedFlags) readSharedFiles(clusterFile, nodeID string) error {
	if clusterFile != "" || c.HTTPCert != "" {
		certificates, err := cert.Open(cert.Config{File: clusterFile, Node: nodeID, Cert: c.HTTPCert, Key: c.HTTPKey, Log: slog.New(slog.DiscardHandler), Metrics: prometheus.NewRegistry()})
		if err != nil {
			return err
		}
		certificates.Close()
	}
	for r := range c.appliedRoutes {
		if !r.inForce.Settles() {
			continue
		}
		if _, err := gateway.CheckHeader(r.inForce.Settings); err != nil {
			return err
		}
	}
	return nil
}
