package child

import (
	"os"
	"slices"
	"strings"
)

// clusterSettings are the settings of onced that name or secure one particular cluster. A tool's cluster
// has its own. For example, with the ONCED_TLS that "scripts/cluster up --secure" prints, its nodes would
// refuse the tool's plaintext requests.
var clusterSettings = []string{
	// Members and their addresses.
	"node-id", "data-dir", "peers", "join", "await-bootstrap", "addr", "nodes", "http-addr", "http-names", "raft-addr", "raft-advertise",
	// Gateways and their service.
	"listen", "gateway-addr", "metrics-addr", "upstream", "service",
	// Security.
	"tls", "tls-migration", "gateway-tls", "http-cert", "http-key", "token", "token-file", "insecure", "open-metrics",
}

// IsClusterSetting reports whether a setting, such as "http-addr", names or secures a cluster.
func IsClusterSetting(name string) bool { return slices.Contains(clusterSettings, name) }

// EnvWithoutCluster returns this process's environment without the variables that name or secure a
// cluster. Other settings, such as ONCED_LOG_STORE, stay, so that users can test them under faults.
func EnvWithoutCluster() []string { return envWithout(IsClusterSetting) }

// EnvWithoutSettings returns this process's environment without any ONCED_* variable, so that the user's
// shell cannot change a benchmark or the demo.
func EnvWithoutSettings() []string { return envWithout(func(string) bool { return true }) }

func envWithout(drop func(setting string) bool) []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		name, isSetting := strings.CutPrefix(name, "ONCED_")
		return isSetting && drop(strings.ToLower(strings.ReplaceAll(name, "_", "-")))
	})
}
