package main

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cert"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/config"
	"github.com/onced/onced/wire"
)

// This file declares the flags of serve and gateway, checks their values, and builds the Config of
// each package from them. A check is a call of Add(isWrong, names, message), which notes a mistake if
// isWrong is true. names are the flags concerned, separated by spaces. A mistake prevents the start.
// A Tolerated one only warns: earlier releases accepted the value, and an upgrade must not stop a node.
//
// Many fields are embedded. Those of a node, such as c.DataDir, are in cluster.Config. Those of a gateway
// are in gateway.Config, where c.Default has the settings that routes inherit.

type serveCmd struct {
	nodeSettings `group:"Cluster:"`
	Names        []string `hidden:"" group:"Node:" name:"http-names" placeholder:"NAME" help:"More host names under which clients reach this node, such as that of a proxy. A node knows localhost and the names in its other settings. Without TLS it refuses other names, since a web page could use them: always on loopback, and elsewhere only if this is set."`

	TLS          string `group:"TLS:" name:"tls" type:"path" placeholder:"FILE" help:"Cluster file (onced cert init), the same on every node. Clients and nodes then use TLS, and callers need a token."`
	TLSMigration bool   `group:"TLS:" name:"tls-migration" help:"Also accept plain text, and callers without a token, while a running cluster changes to --tls."`
	OpenMetrics  bool   `group:"TLS:" help:"Allow /metrics without a token, for a Prometheus that cannot send one."`

	Lease   time.Duration `group:"Keys and limits:" default:"30s" help:"How long a claim lasts unless it is renewed, if the claim does not say: 100ms to 1h."`
	Unique  []string      `group:"Keys and limits:" placeholder:"NAME" help:"Fields of a resource's data that must be unique in their namespace, such as email or cards.0.id. Use the same on every node."`
	MaxBody int64         `group:"Keys and limits:" type:"size" default:"1MiB" help:"Largest request body: 1KiB to 16MiB."`

	GatewayAddr string `hidden:"" group:"Gateway:" placeholder:"HOST:PORT" help:"Address for clients of the gateway in this node. Needs --upstream."`
	sharedFlags `group:"Node:"`
}

// The settings of nodes and gateways are defined in the packages that use them. Both types are
// named Config, so they need other names to be embedded in one struct.
type (
	nodeSettings    = cluster.Config
	gatewaySettings = gateway.Config
)

func (*serveCmd) Help() string { return settingsHelp }

const settingsHelp = "Every flag --some-name is also the variable ONCED_SOME_NAME and the setting some-name of the YAML file. The command line overrides the environment, which overrides the file. docs/reference.md also lists flags that are rarely needed."

// sharedFlags are the flags that onced serve and onced gateway have in common.
type sharedFlags struct {
	Config     string        `type:"path" placeholder:"FILE" help:"YAML file with any of these flags as settings, and the gateway's routes."`
	Insecure   bool          `help:"Allow other hosts to connect in plain text: everyone who reaches the API of a node is an operator. Only for a network that you trust."`
	DrainDelay time.Duration `default:"0s" help:"How long a stopping process is unready before it refuses connections, so that a load balancer can notice. At most 15s."`
	LogLevel   slog.Level    `default:"info" help:"Lowest level that is logged: debug, info, warn or error."`
	LogFormat  string        `default:"text" enum:"text,json" help:"text or json."`
	ReqTimeout time.Duration `hidden:"" name:"request-timeout" group:"Tuning:" default:"10s" help:"How long a request may wait for a leader and its commit."`

	HTTPCert string `group:"TLS:" name:"http-cert" type:"path" placeholder:"FILE" help:"Certificate for clients, with its chain (PEM). Default for a node: one that its cluster has signed."`
	HTTPKey  string `group:"TLS:" name:"http-key" type:"path" placeholder:"FILE" help:"Key of --http-cert (PEM)."`

	Upstream        []string `group:"Gateway:" placeholder:"URL" help:"Base URL of the service behind the gateway. Name several if it has several instances."`
	gatewaySettings `group:"Gateway:"`
	GatewayTLS      bool `hidden:"" group:"Gateway:" name:"gateway-tls" help:"Use TLS on the gateway's port, with --http-cert or a certificate of the cluster."`

	sources `kong:"-"` // settings.go: c.routes of the file, c.origins (where each value was set), c.find (a flag by name)
}

const (
	maxBody       = 16 << 20
	maxDrainDelay = 15 * time.Second
)

// AfterApply gives the namespace another default if caller-url is set. Kong, the library that parses
// the flags, calls it once all have their values.
func (c *sharedFlags) AfterApply() error {
	if _, set := c.origins[c.find("gateway-namespace").Name]; !set && c.Default.CallerURL != "" {
		c.Default.Namespace = gateway.CallerNamespace
	}
	return nil
}

// mistakes returns everything that is wrong with the settings, beginning with errors of parsing (c.wrong).
func (c *serveCmd) mistakes() config.Mistakes {
	m := slices.Concat(c.wrong, c.sharedMistakes(), c.tlsMistakes(), c.clusterConfig(nil, nil, nil).Mistakes())
	m.Add(c.Lease < 100*time.Millisecond || c.Lease > time.Hour, "lease", "--lease %v: use 100ms to 1h", c.Lease)
	m.Add(c.MaxBody < 1<<10 || c.MaxBody > maxBody, "max-body", "--max-body %d: use 1KiB to 16MiB", c.MaxBody)
	m.Add(c.MaxStore != 0 && c.MaxStore < 64<<20, "max-store", "--max-store %d: use 0 for no limit, or at least 64MiB", c.MaxStore)
	m.Add(c.SnapshotEntries < 1 || c.SnapshotEntries > 1<<20, "snapshot-entries", "--snapshot-entries %d: use 1 to 1048576", c.SnapshotEntries)
	m.Add(c.TrailingLogs < 1 || c.TrailingLogs > 1<<20, "trailing-entries", "--trailing-entries %d: use 1 to 1048576", c.TrailingLogs)
	m.Add(c.SnapshotInterval < 100*time.Millisecond || c.SnapshotInterval > time.Hour, "snapshot-interval", "--snapshot-interval %v: use 100ms to 1h", c.SnapshotInterval)
	for _, name := range c.Unique {
		if why := wire.PathMistake(name, false /* allowStar */); strings.Count(name, "[") != strings.Count(name, "]") {
			m.Add(true, "unique", "--unique %q is taken as a single name: for a list write email,phone", name).Tolerated = true
		} else {
			m.Add(why != "", "unique", "--unique %q: %s", name, why).Tolerated = true
		}
	}
	m.Add(slices.ContainsFunc(c.Unique, func(name string) bool { return strings.Contains(name, "\x00") }), "unique", "--unique: a name has a NUL, leave it out")
	for _, name := range c.Names {
		m.Add(strings.ContainsAny(name, ":/* "), "http-names", "--http-names %s: use plain names, such as onced.example", name)
	}
	m.Add(len(c.Unique) > 64, "unique", "--unique: %d names, at most 64", len(c.Unique))
	meant := cleanPath(c.DataDir) // differs only if asPath kept quotes or ~, as that directory is in use
	m.Add(c.DataDir != meant, "data-dir", "--data-dir %q is taken literally, and a directory of that name is in use: to use %s, stop the node, move the directory there and correct the setting", c.DataDir, meant).Tolerated = true
	m.Check("http-addr", c.checkAddr("--http-addr", c.HTTPAddr))
	m.Check("raft-addr", c.checkAddr("--raft-addr", c.RaftAddr))
	m.Add(c.HTTPAddr == c.RaftAddr, "http-addr", "--http-addr and --raft-addr are both %s: clients and nodes need a port each", c.HTTPAddr)
	m.Add(len(c.Peers) == 0 && c.Join == "" && strings.HasPrefix(c.origins["peers"].Source, "environment"), "peers", "--peers is empty: a new node then forms a cluster of its own").Tolerated = true
	m.Add(c.GatewayAddr == "" && len(c.Upstream)+len(c.routes) > 0, "upstream "+routesSetting, "--upstream and routes are for the gateway: set its address with --gateway-addr")
	if c.GatewayAddr != "" {
		m.Check("gateway-addr", c.checkAddr("--gateway-addr", c.GatewayAddr))
		m.Add(len(c.Upstream) == 0, "gateway-addr", "--gateway-addr needs --upstream: the URL of the service behind the gateway")
	}
	return m
}

// tlsMistakes returns everything that is wrong with the TLS settings. It does not read the files,
// as settings may be checked on another host.
func (c *serveCmd) tlsMistakes() (m config.Mistakes) {
	m.Add(c.TLS != "" && c.Insecure, "insecure tls", "--insecure cannot be used with --tls: leave it out, and give --tls-migration while the cluster changes over")
	m.Add(c.TLSMigration && c.TLS == "", "tls-migration", "--tls-migration needs --tls: the cluster file")
	m.Add(c.OpenMetrics && c.TLS == "", "open-metrics", "--open-metrics has no effect without --tls: /metrics asks for no token then")
	m.Add(c.HTTPCert != "" && c.TLS == "" && !c.GatewayTLS, "http-cert", "--http-cert has no effect without --tls or --gateway-tls")
	m.Add(c.GatewayTLS && c.TLS == "" && c.HTTPCert == "", "gateway-tls", "--gateway-tls needs a certificate: --tls, or --http-cert and --http-key")
	m.Add(c.GatewayTLS && c.GatewayAddr == "", "gateway-tls", "--gateway-tls has no effect without --gateway-addr")
	return m
}

func (c *sharedFlags) sharedMistakes() (m config.Mistakes) {
	m.Add(c.MaxWait < time.Second || c.MaxWait > time.Hour, "max-wait", "--max-wait %v: use 1s to 1h", c.MaxWait)
	m.Add(c.MaxInFlight < 1, "max-in-hand", "--max-in-hand %d: use at least 1", c.MaxInFlight)
	m.Add(c.MaxInFlightPerNamespace < 0, "max-in-hand-per-namespace", "--max-in-hand-per-namespace %d: use 0 for no limit, or at least 1", c.MaxInFlightPerNamespace)
	m.Add(c.MaxWaiters < 1, "max-waiters", "--max-waiters %d: use at least 1", c.MaxWaiters)
	m.Add(c.DrainDelay < 0 || c.DrainDelay > maxDrainDelay, "drain-delay", "--drain-delay %v: use 0s to 15s", c.DrainDelay)
	m.Add(c.ReqTimeout < 100*time.Millisecond || c.ReqTimeout > 5*time.Minute, "request-timeout", "--request-timeout %v: use 100ms to 5m", c.ReqTimeout)
	m.Add((c.HTTPCert == "") != (c.HTTPKey == ""), "http-cert http-key", "--http-cert and --http-key go together")
	m.Add(c.Service != "" && !wire.IsService(c.Service), "service", "--service %q: use 1 to %d letters, digits, '-', '_' or '.'", c.Service, wire.MaxService)
	for _, raw := range c.Upstream {
		u, err := parseUpstream(raw)
		m.Check("upstream", err)
		if err == nil && u.Port() != "" {
			_, err = net.LookupPort("tcp", u.Port())
			m.Add(err != nil, "upstream", "--upstream %s: there is no port %s, use 1 to 65535", raw, u.Port()).Tolerated = true
		}
	}
	m.Add(c.HealthPath != "" && c.HealthPath[0] != '/', "upstream-health", "--upstream-health %q: begin it with /", c.HealthPath)
	m.Add(strings.ContainsAny(c.HealthPath, "?#"), "upstream-health", "--upstream-health %q: leave out the query", c.HealthPath)
	m.Add(c.ThirdParty && (c.Default.Settles() || slices.ContainsFunc(c.gatewayRoutes(), gateway.Route.Settles)),
		"third-party", "--third-party leaves out the header Onced-Operation, by which settle asks about a request: leave out one of them")
	m.Add(c.IdleTimeout < time.Millisecond, "upstream-idle-timeout", "--upstream-idle-timeout %v: use at least 1ms", c.IdleTimeout)
	m.Add(c.MaxBuffered < 1<<20, "gateway-max-buffered", "--gateway-max-buffered %d: use at least 1MiB", c.MaxBuffered)
	m.Add(c.MaxWaitersPerKey < 1, "max-waiters-per-key", "--max-waiters-per-key %d: use at least 1", c.MaxWaitersPerKey)
	// The messages of package gateway begin with a setting: "timeout 0s: …". Put the rest of the flag's
	// name before it: "--gateway-" in onced serve, and "--" in onced gateway.
	for _, wrong := range append(c.Default.Mistakes(), c.Default.SharedMistakes(c.gatewayRoutes())...) {
		first := wrong.Names[0] // "timeout"
		for i, name := range wrong.Names {
			wrong.Names[i] = c.find("gateway-" + name).Name // find also knows aliases, so this may be "timeout"
		}
		m.Add(true, strings.Join(wrong.Names, " "), "--%s%w", strings.TrimSuffix(wrong.Names[0], first), wrong).Tolerated = wrong.Tolerated
	}
	return slices.Concat(m, c.textMistakes("--"), c.keyMemberMistakes(""), c.routeMistakes()) // the arguments are prefixes of messages
}

// checkAddr refuses an address that other hosts can reach without TLS: they could read and write
// every key.
func (c *serveCmd) checkAddr(flag, addr string) error {
	beyond, err := isBeyondLoopback(flag, addr)
	hasTLS := c.TLS != "" || (c.GatewayTLS && flag == "--gateway-addr")
	if err != nil || !beyond || hasTLS || c.Insecure {
		return err
	}
	return fmt.Errorf("%s %s can be reached by other hosts, and anyone there could read and write every key: make a cluster file with `onced cert init` and give it to every node with --tls, or use 127.0.0.1, or --insecure on a network that you trust", flag, addr)
}

var usualPort = map[string]string{ // suggested in error messages
	"--nodes": "8001", "--http-addr": "8001", "--raft-addr": "7001", "--gateway-addr": "9001", "--listen": "9001", "--metrics-addr": "9101",
}

// isBeyondLoopback reports whether addr is anything but a loopback address. flag is for errors.
func isBeyondLoopback(flag, addr string) (bool, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return false, fmt.Errorf("%s %q is not host:port, such as 127.0.0.1:%s", flag, addr, usualPort[flag])
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return false, fmt.Errorf("%s %q has no valid port", flag, addr)
	}
	return host != "localhost" && !net.ParseIP(host).IsLoopback(), nil
}

func (c *serveCmd) clusterConfig(certificates *cert.Keeper, log *slog.Logger, metrics prometheus.Registerer) cluster.Config {
	node := c.nodeSettings
	if c.TLS != "" { // TLS between nodes needs the cluster file: --http-cert is only for clients
		node.Certificates = certificates
	}
	node.RequestTimeout, node.Settings, node.Version, node.Log, node.Metrics = c.ReqTimeout, c.sharedSettings(), version, log, metrics
	return node
}

// sharedSettings returns, as a text, the settings that all nodes should share: they decide what a retry gets.
func (c *serveCmd) sharedSettings() string {
	settings := fmt.Sprintf("ttl=%v lease=%v unique=%q", c.Default.TTL, c.Lease, slices.Sorted(slices.Values(c.Unique)))
	if c.GatewayAddr == "" {
		return settings
	}
	if c.Service != "" {
		settings += fmt.Sprintf(" service=%q", c.Service)
	}
	return settings + " gateway=" + c.requestSettings()
}

// knownNames returns the host names that clients may use for a node on loopback. Without TLS, the
// node refuses others, since a web page could point a name of its own at 127.0.0.1, and so use the
// API from a browser on this host. If the node listens elsewhere, clients may use names that it does
// not know. Then knownNames returns nil, which allows any name, unless --http-names lists them.
func (c *serveCmd) knownNames() []string {
	if beyond, _ := isBeyondLoopback("--http-addr", c.HTTPAddr); beyond && len(c.Names) == 0 {
		return nil
	}
	names := append([]string{"localhost"}, c.Names...)
	addrs := []string{c.HTTPAddr, c.RaftAddr, c.RaftAdvertise, c.Join}
	for _, p := range c.Peers {
		addrs = append(addrs, p.Addr)
	}
	for _, addr := range addrs {
		name, _, _ := net.SplitHostPort(addr)
		names = append(names, name)
	}
	return names
}

func (c *serveCmd) apiConfig(node *cluster.Node, certificates *cert.Keeper, audit *wire.Audit, log *slog.Logger, metrics *prometheus.Registry) api.Config {
	return api.Config{
		Cluster: node, TTL: c.Default.TTL, Lease: c.Lease, Unique: c.Unique,
		MaxBody: c.MaxBody, MaxWait: c.MaxWait, MaxInFlight: c.MaxInFlight, MaxInFlightPerNamespace: c.MaxInFlightPerNamespace, MaxWaiters: c.MaxWaiters,
		IsOperator: certificates.IsOperator, Closed: c.TLS != "" && !c.TLSMigration, OpenMetrics: c.OpenMetrics, Names: c.knownNames(), Audit: audit,
		Metrics: metrics, Log: log,
	}
}

// flagsOf returns the settings of a route as flags that write to r.
func flagsOf(r *gateway.Route) []*kong.Flag {
	flags := kong.Must(r, append(valueMappers(), kong.NoDefaultHelp())...).Model.Flags
	for _, flag := range flags {
		tidyFlag(flag)
		addKeyMember(flag) // key-member is the old name of key-field
	}
	return flags
}

// formerLease is the default of --gateway-lease in release 0.1.0. requestSettings reports it instead
// of today's default, so that old and new gateways report equal settings during an upgrade.
const formerLease = 15 * time.Second

// requestSettings returns the settings that decide which requests are retries, and what they get.
// They should be the same for every gateway of a service.
func (c *sharedFlags) requestSettings() string {
	defaults := c.Default
	if defaults.Lease == gateway.Defaults.Default.Lease {
		defaults.Lease = formerLease
	}
	if !*defaults.Cancel { // release 0.1.0 does not know this setting
		defaults.Cancel = nil
	}
	// Turn empty lists into nil. They mean the same, but JSON would write [] for one and null for the other.
	defaults.KeepHeaders, defaults.Ignore = append([]string(nil), defaults.KeepHeaders...), append([]string(nil), defaults.Ignore...)
	defaults.NotRecorded = append([]int(nil), defaults.NotRecorded...)
	text, _ := json.Marshal([]any{defaults, c.gatewayRoutes()}) // these values can always be encoded
	return string(text)
}

func (c *sharedFlags) gatewayRoutes() []gateway.Route {
	routes := make([]gateway.Route, len(c.routes))
	for i, r := range c.routes {
		routes[i] = r.Route
	}
	return routes
}

// routeMistakes returns everything that is wrong with the routes. It leaves out mistakes in values
// that a route inherits from the gateway's own settings: sharedMistakes reports those.
func (c *sharedFlags) routeMistakes() (all config.Mistakes) {
	for _, r := range c.routes {
		for _, wrong := range r.Mistakes(c.Default) {
			firstSet := slices.IndexFunc(wrong.Names, func(name string) bool { return r.origins[name] != config.Origin{} })
			if firstSet >= 0 {
				m := all.Add(true, "", "route %s: %w", r.Path, wrong)
				m.At, m.Tolerated = r.origins[wrong.Names[firstSet]], wrong.Tolerated
			}
		}
		place := "route " + r.Path + ": "
		all = slices.Concat(all, r.textMistakes(place), r.keyMemberMistakes(place))
	}
	for _, hidden := range gateway.HiddenRoutes(c.gatewayRoutes()) { // an earlier route takes their requests; a Twin has the same path and methods
		r, by := c.routes[hidden.Route], c.routes[hidden.By]
		all.Add(hidden.Twin, "", "route %s: it never matches, the one in line %d has its path and methods", r.Path, by.line).At = c.at(r.line)
		m := all.Add(!hidden.Twin, "", "route %s: its settings do not apply, as %s in line %d matches its requests first: move it above that route", r.Path, by.Path, by.line)
		m.At, m.Tolerated = c.at(r.line), true
	}
	return all
}

func parseUpstream(raw string) (*url.URL, error) {
	u, err := url.Parse(raw)
	switch {
	case err != nil && strings.Contains(raw, "://"):
		return nil, fmt.Errorf("--upstream %q is not a URL, such as http://127.0.0.1:9900", raw)
	case err != nil, u.Scheme != "http" && u.Scheme != "https": // for example 127.0.0.1:9900
		return nil, fmt.Errorf("--upstream %q: begin it with http:// or https://", raw)
	case u.Hostname() == "":
		return nil, fmt.Errorf("--upstream %q names no host", raw)
	case u.User != nil || u.RawQuery != "" || u.Fragment != "" || u.ForceQuery:
		return nil, fmt.Errorf("--upstream %q: leave user, query and fragment out", u.Redacted())
	}
	return u, nil
}

func (c *sharedFlags) gatewayConfig(nodes gateway.Cluster, audit *wire.Audit, log *slog.Logger, metrics prometheus.Registerer) gateway.Config {
	cfg := c.gatewaySettings
	cfg.Cluster, cfg.Routes, cfg.Audit, cfg.Log, cfg.Metrics = nodes, c.gatewayRoutes(), audit, log, metrics
	for _, raw := range c.Upstream {
		if u, err := parseUpstream(raw); err == nil { // invalid ones were already reported
			cfg.Upstreams = append(cfg.Upstreams, u)
		}
	}
	return cfg
}

// longestRequest returns how long a request with a key may take: it waits for another attempt,
// claims the key, the service works, and the outcome is recorded.
func (c *sharedFlags) longestRequest() time.Duration {
	wait, longest := max(c.MaxWait, c.Default.Wait), c.Default.Timeout
	for _, r := range c.routes {
		wait, longest = max(wait, r.Wait), max(longest, r.Timeout)
	}
	return wait + 2*c.ReqTimeout + longest
}
