package main

import (
	"fmt"
	"io"
	"log/slog"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/configcheck"
)

// This file has `onced config print` and `onced config gateway`. Their output is a configuration file with
// the same meaning, and scripts read it. So what a route inherits is shown only in comments, as name = value:
// as a line of the route, an inherited settle would declare a ledger, and a search for "ttl:" would find it.

type configPrintCmd struct {
	serveCmd
	fileCheck
}

// Run prints the settings in force as a YAML file, with warnings as comments. It fails if serve
// would not start.
func (c *configPrintCmd) Run(s *console.Session) error {
	return c.print(s, &c.sharedFlags, c.configErrors(), c.readFiles)
}

type configGatewayCmd struct {
	gatewayCmd
	fileCheck
}

func (c *configGatewayCmd) Run(s *console.Session) error {
	return c.print(s, &c.sharedFlags, c.configErrors(), c.readFiles)
}

// printSettings prints a line for each setting, with its origin, then the routes, what is in force on each, and the
// warnings. If an error would prevent the start, it prints nothing and returns the error.
func (c *sharedFlags) printSettings(w io.Writer, all configcheck.Errors) error {
	warnings, err := c.splitErrors(all)
	if err != nil {
		return err
	}
	var out strings.Builder
	for _, flag := range c.flags {
		switch line := flag.Name + ": " + asYAML(flag); {
		case flag.Name == "config", flag.Name == "help":
		case flag.Name == "await-bootstrap" && !c.has(flag.Name):
			printLine(&out, "# "+line, c.origins[flag.Name]) // the default must follow a later change of peers
		case flag == c.find("gateway-namespace") && c.Default.Namespace == "":
			printLine(&out, "# "+line, c.origins[flag.Name])
		case (flag.Name == "peers" || flag.Name == "join") && isDefault(c.find("peers")) && isDefault(c.find("join")):
			printLine(&out, "# "+line, c.origins[flag.Name]) // a single node refuses these lines
		default:
			printLine(&out, line, c.origins[flag.Name])
		}
	}
	if len(c.routes) > 0 {
		printLine(&out, routesSetting+": ", c.origins[routesSetting])
	}
	for _, r := range c.routes {
		c.apply(r).printYAML(&out)
	}
	for r := range c.appliedRoutes {
		r.printInForce(&out)
	}
	for _, m := range c.notInForce() {
		at := m.At
		m.At = configcheck.Origin{} // it goes at the end of the line, like every origin
		printLine(&out, "# Not in force on "+console.OneLine(m), at)
	}
	for _, warning := range warnings {
		fmt.Fprintln(&out, "# Warning:", console.OneLine(warning))
	}
	_, err = io.WriteString(w, out.String())
	return err
}

func printLine(out *strings.Builder, text string, from configcheck.Origin) {
	fmt.Fprintf(out, "%-47s # %s\n", text, from)
}

// printYAML prints the route's own lines. A route with a preset also gets those of the preset, and what
// follows from both. Any other route stays as it was written, so that its digest (requestSettings) stays too.
func (r *appliedRoute) printYAML(out *strings.Builder) {
	indent, printed := "  - ", map[string]bool{}
	line := func(name, value string, from configcheck.Origin) {
		if !printed[name] {
			printLine(out, indent+name+": "+value, from)
			indent, printed[name] = "    ", true
		}
	}
	for _, flag := range r.flags {
		line(flag.Name, asYAML(flag), r.origins[flag.Name])
	}
	if !r.HasPreset() {
		return
	}
	for _, flag := range presetFlags(r.Route, r.top.Default) {
		line(flag.Name, asYAML(flag), fromPreset(r.Preset))
	}
	for _, s := range routeFlags() {
		name := s.flag.Name // with a line for methods, the route would no longer take a PUT that has a key
		if !printed[name] && name != "methods" && !s.equal(&r.written, &r.inForce) && r.canState(s, &r.inForce) {
			line(name, s.text(&r.inForce), r.source(s))
		}
	}
}

// printInForce prints, as comments, each setting that has a value on the route.
func (r *appliedRoute) printInForce(out *strings.Builder) {
	printLine(out, "# In force on route "+printablePath(r.Path), r.place())
	for _, s := range routeFlags() {
		name := s.flag.Name
		matters := r.inForce.Key != config.KeyOff || name == "key" || name == "methods"
		if matters && name != "path" && !s.in(&r.inForce).IsZero() {
			printLine(out, "#   "+name+" = "+s.text(&r.inForce), r.source(s))
		}
	}
}

// fileCheck is the flag --read-files of `onced config print` and `onced config gateway`. It is off by
// default, since a configuration is often checked on a host that does not have its secrets.
type fileCheck struct {
	ReadFiles bool `nosetting:"" help:"Also read the certificates, the token and the other secrets that the configuration names, and fail if one would prevent the start on this host."`
}

// print prints a configuration with the errors errs. With --read-files, readFiles must succeed first.
func (f fileCheck) print(s *console.Session, c *sharedFlags, errs configcheck.Errors, readFiles func() error) error {
	if _, wrong := c.splitErrors(errs); wrong == nil && f.ReadFiles {
		if err := readFiles(); err != nil {
			return err
		}
	}
	return c.printSettings(s.Stdout, errs)
}

// readFiles reads the files that a node reads at its start, apart from its data.
func (c *serveCmd) readFiles() error { return c.readSharedFiles(c.TLS, c.NodeID) }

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
