package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/configcheck"
	"github.com/onced/onced/internal/httpserver"
)

// This file declares the flags of serve and gateway, and builds the Config of each package from them.
// settings_validate.go checks their values.
//
// Many fields are embedded. Those of a node, such as c.DataDir, are in cluster.Config. Those of a gateway
// are in gateway.Config, where c.Default has the settings that routes inherit.

type serveCmd struct {
	nodeSettings `group:"Cluster:"`
	Names        []string `hidden:"" group:"Node:" name:"http-names" placeholder:"NAME" help:"Additional host names that clients use to reach this node, such as a proxy's name. IP addresses, localhost and the host names in the node's API and Raft addresses are always allowed. To prevent DNS rebinding, plaintext requests for other names are rejected if the node listens on loopback or this flag is set."`

	TLS          string `group:"TLS:" name:"tls" type:"path" placeholder:"FILE" help:"Cluster file created by \"onced cert init\", which holds the cluster's CA. Use the same file on every node. It enables TLS for clients and between nodes, and makes API clients authenticate."`
	TLSMigration bool   `group:"TLS:" name:"tls-migration" help:"Also accept plaintext connections and unauthenticated clients, while a running cluster migrates to --tls."`
	OpenMetrics  bool   `group:"TLS:" help:"Serve /metrics without authentication, for a Prometheus server that cannot send a token."`

	Lease   time.Duration `group:"Keys and limits:" default:"30s" help:"Default lease duration of a key claimed through the key API: 100ms to 1h. The claim expires after this time unless the client renews it. Gateway requests use --gateway-lease instead."`
	Unique  []string      `group:"Keys and limits:" placeholder:"NAME" help:"Fields to add to the cluster's unique fields, such as \"email\" or \"tickets.seat\". No two resources of a namespace may share a value. Until a new field is built, this node delays creates that have it. Omitting the flag removes nothing: see \"onced unique\"."`
	MaxBody int64         `group:"Keys and limits:" type:"size" default:"1MiB" help:"Maximum size of a request body sent to the node's API: 1KiB to 16MiB. Requests from gateways are exempt."`

	GatewayAddr string   `group:"Gateway:" aliases:"listen" placeholder:"HOST:PORT" help:"Address on which the built-in gateway accepts client requests. Requires --upstream. Default: 127.0.0.1:9001."`
	Nodes       []string `hidden:"" group:"Gateway:" placeholder:"HOST:PORT" help:"Exists only so that \"onced serve\" accepts a gateway's configuration file. It may only list this node's --http-addr."`
	sharedFlags `group:"Node:"`
}

// The settings of nodes and gateways are defined in the packages that use them. Both types are
// named Config, so they need other names to be embedded in one struct.
type (
	nodeSettings    = cluster.Config
	gatewaySettings = gateway.Config
)

func (*serveCmd) Help() string { return settingsHelp + "\n\n" + builtInGatewayHelp }

const settingsHelp = "Each flag --some-name can also be set with the environment variable ONCED_SOME_NAME, or as some-name in the configuration file. Flags override environment variables, which override the file. docs/reference.md lists all settings, including advanced ones that are not shown here."

// sharedFlags are the flags that onced serve and onced gateway have in common.
type sharedFlags struct {
	Config     string        `type:"path" placeholder:"FILE" help:"YAML configuration file. It can set any other flag, and define the gateway's routes."`
	Insecure   bool          `help:"Allow plaintext connections with other hosts. Use this only on a trusted network. A gateway then accepts client requests and sends its token without TLS. On a node, anyone who can reach the API has admin rights."`
	DrainDelay time.Duration `default:"0s" help:"On shutdown, how long to fail readiness checks while still accepting connections, so that a load balancer can stop sending traffic. At most 15s."`
	LogLevel   slog.Level    `default:"info" help:"Minimum log level: debug, info, warn or error."`
	LogFormat  string        `default:"text" enum:"text,json" help:"Log format: text or json."`
	AccessLog  bool          `help:"Log one line per request to a node's API or a gateway, with its route, outcome, status and latency, and the reason for a 422."`
	ReqTimeout time.Duration `hidden:"" name:"request-timeout" group:"Tuning:" default:"10s" help:"How long a request waits for the cluster to have a leader and commit the request's write."`

	HTTPCert string `group:"TLS:" name:"http-cert" type:"path" placeholder:"FILE" help:"PEM file with the TLS certificate chain to present to clients. By default, a node uses a certificate signed by the cluster's CA."`
	HTTPKey  string `group:"TLS:" name:"http-key" type:"path" placeholder:"FILE" help:"PEM file with the private key for --http-cert."`

	Upstream        []string `group:"Gateway:" placeholder:"URL" help:"Base URL of the service to protect. If the service has several instances, list them all, separated by commas."`
	gatewaySettings `group:"Gateway:"`
	MetricsAddr     string `group:"Gateway:" placeholder:"HOST:PORT" help:"Address that serves /metrics, /livez and /readyz over plain HTTP, without authentication. Off by default."`
	GatewayTLS      bool   `hidden:"" group:"Gateway:" name:"gateway-tls" help:"Serve TLS on the gateway's port, using --http-cert or, on a node, a certificate signed by the cluster's CA."`

	sources `kong:"-"` // settings.go: c.routes of the file, c.origins (where each value was set), c.find (a flag by name)
}

// AfterApply sets the defaults that depend on other flags: those of --preset, and the namespace if
// caller-url is set. Kong calls it once all have their values.
func (c *sharedFlags) AfterApply() error {
	own := gateway.Route{Preset: c.Default.Preset, Same: c.Default.Same, Recorded: c.Default.Recorded, Unknown: c.Default.Unknown}
	for _, supplied := range presetFlags(own, gateway.Defaults.Default) {
		if flag := c.find("gateway-" + supplied.Name); flag != nil && c.origins[flag.Name] == (configcheck.Origin{}) {
			flag.Target.Set(supplied.Target)
			c.origins[flag.Name] = fromPreset(c.Default.Preset)
		}
	}
	if c.Default.Namespace == "" && c.Default.CallerURL != "" {
		c.Default.Namespace = config.CallerNamespace
	}
	return nil
}

// noService is the value of --service for keys that are stored without a name. It is no valid name itself.
const noService = "@none"

// serviceName returns the name under which the gateway stores its keys, or "".
func (c *sharedFlags) serviceName() string {
	if c.Service == noService {
		return ""
	}
	return c.Service
}

func (c *serveCmd) clusterConfig(certificates *cert.Keeper, log *slog.Logger, metrics prometheus.Registerer) cluster.Config {
	node := c.nodeSettings
	if c.TLS != "" { // TLS between nodes needs the cluster file: --http-cert is only for clients
		node.Certificates = certificates
	}
	node.RequestTimeout, node.Settings, node.Version, node.Log, node.Metrics = c.ReqTimeout, c.sharedSettings(), version, log, metrics
	node.UnsafeForUpgrade = c.newlyObeyedVariables()
	node.Unique = c.Unique
	return node
}

// sharedSettings returns cluster.Config.Settings: the settings that all nodes should share, since they decide what a retry gets.
func (c *serveCmd) sharedSettings() func(unique []string) string {
	ofGateway := ""
	if c.GatewayAddr != "" {
		if name := c.serviceName(); name != "" {
			ofGateway = fmt.Sprintf(" service=%q", name)
		}
		ofGateway += " gateway=" + c.requestSettings()
	}
	return func(unique []string) string { return c.settingsForKeys(unique) + ofGateway }
}

// settingsForKeys is the part of sharedSettings that every node has. Nodes of all releases compare digests of it, so its form is fixed.
func (c *serveCmd) settingsForKeys(unique []string) string {
	return fmt.Sprintf("ttl=%v lease=%v unique=%q", c.Default.TTL, c.Lease, slices.Sorted(slices.Values(unique)))
}

// knownNames returns the host names that clients may use for a node on loopback. Without TLS, the
// node refuses others, since a web page could point a name of its own at 127.0.0.1, and so use the
// API from a browser on this host. If the node listens elsewhere, clients may use names that it does
// not know. Then knownNames returns nil, which allows any name, unless --http-names lists them.
func (c *serveCmd) knownNames() []string {
	if beyond, _ := console.IsBeyondLoopback("--http-addr", c.HTTPAddr); beyond && len(c.Names) == 0 {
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

func (c *serveCmd) apiConfig(node *cluster.Node, certificates *cert.Keeper, audit *httpserver.Audit, log *slog.Logger, metrics *prometheus.Registry) api.Config {
	return api.Config{
		Cluster: node, TTL: c.Default.TTL, Lease: c.Lease,
		MaxBody: c.MaxBody, MaxWait: c.MaxWait, MaxInFlight: c.MaxInFlight, MaxInFlightPerNamespace: c.MaxInFlightPerNamespace, MaxWaiters: c.MaxWaiters,
		IsOperator: certificates.IsOperator, Closed: c.TLS != "" && !c.TLSMigration, OpenMetrics: c.OpenMetrics, Names: c.knownNames(), Audit: audit,
		Metrics: metrics, Log: log, AccessLog: c.AccessLog,
	}
}

// formerLease is what every release reports for the default of --gateway-lease. requestSettings
// does too, so that old and new gateways report equal settings during an upgrade.
const formerLease = 15 * time.Second

// requestSettings returns the settings that decide which requests are retries, and what they get.
// They should be the same for every gateway of a service.
func (c *sharedFlags) requestSettings() string {
	defaults := c.Default
	if defaults.Lease == gateway.Defaults.Default.Lease {
		defaults.Lease = formerLease
	}
	defaults.Namespace = cmp.Or(defaults.Namespace, config.AuthorizationNamespace) // likewise
	if !*defaults.Cancel {                                                         // likewise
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

func (c *sharedFlags) gatewayConfig(nodes gateway.Cluster, audit *httpserver.Audit, log *slog.Logger, metrics prometheus.Registerer) gateway.Config {
	cfg := c.gatewaySettings
	cfg.Service, cfg.AccessLog = c.serviceName(), c.AccessLog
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
