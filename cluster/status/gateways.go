package status

import (
	"slices"
	"strings"
)

// Gateway describes a gateway that keeps its keys in this cluster. Gateways report to a node
// regularly, so that operators see when they differ. The node sets Missing, Differs and
// ServiceToken. All other fields are the gateway's report.
type Gateway struct {
	// Name is the id of the node that the gateway runs in, or the gateway's own host:port.
	Name string `json:"name"`
	// Service is the name of the service behind it; "" if it has none.
	Service string `json:"service"`
	// ServiceToken says that its token is only for that service.
	ServiceToken bool `json:"service_token,omitempty"`
	// Settings is a digest of the settings that all gateways of a service should share.
	Settings string `json:"settings_digest"`
	// Version is its release. Upstream is a digest of the addresses at which it reaches the
	// service.
	Version  string `json:"version,omitempty"`
	Upstream string `json:"upstream_digest,omitempty"`
	// Differs says how it differs from another gateway of its service, or is "".
	Differs Difference `json:"differs,omitempty"`
	// Authorities are the fingerprints of the certificate authorities that the gateway trusts.
	// Missing names one that it needs and does not trust: without it, the gateway will be cut off.
	Authorities []string `json:"authorities,omitempty"`
	Missing     string   `json:"missing_authority,omitempty"`
	// Problems are the current problems of its routes.
	Problems []RouteProblem `json:"problems,omitempty"`
}

// RouteProblem is a fault of a gateway's route that an operator must correct (gateway/problems.go).
type RouteProblem struct {
	Route string `json:"route"`
	Kind  string `json:"kind"`
	Text  string `json:"text"`
}

const (
	// MaxProblemText is the length in bytes at which a problem's text is cut.
	MaxProblemText = 600
	// MaxProblems is how many problems of one gateway a node keeps.
	MaxProblems = 8
)

// LimitProblems returns a copy of the first problems, with overlong fields cut.
func LimitProblems(all []RouteProblem) (kept []RouteProblem) {
	cut := func(s string, most int) string {
		if len(s) <= most {
			return s
		}
		return strings.ToValidUTF8(s[:most-len("…")], "") + "…"
	}
	for _, p := range all[:min(len(all), MaxProblems)] {
		kept = append(kept, RouteProblem{cut(p.Route, 255), cut(p.Kind, 64), cut(p.Text, MaxProblemText)})
	}
	return kept
}

// Difference is a reason why a retry may run again at another gateway of the same service.
type Difference string

const (
	// OtherSettings: a gateway with the same service name has other settings.
	OtherSettings Difference = "settings"
	// OtherService: a gateway with the same upstream has another service name, and so other keys.
	OtherService Difference = "service"
)

// DifferenceTo compares two gateways. It returns "" if they agree, or if nothing shows that they
// serve the same service.
func (g Gateway) DifferenceTo(other Gateway) Difference {
	switch {
	case g.Service == other.Service && g.Settings != other.Settings:
		return OtherSettings
	case g.Service != other.Service && g.Upstream == other.Upstream && g.Upstream != "":
		return OtherService
	}
	return ""
}

// MarkDifferences sets Differs of each gateway.
func MarkDifferences(all []Gateway) {
	for i, g := range all {
		all[i].Differs = ""
		if j := slices.IndexFunc(all, func(other Gateway) bool { return g.DifferenceTo(other) != "" }); j >= 0 {
			all[i].Differs = g.DifferenceTo(all[j])
		}
	}
}
