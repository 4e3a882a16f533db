package main

import (
	"reflect"
	"testing"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/protocol"
)

// The digests are those that release 0.3.0 reports for these files. Others would raise an alert
// during an upgrade.
func TestTheDigestOfAFileStaysInNewReleases(t *testing.T) {
	for want, file := range map[string]string{
		"53ab7798": "service: payments\n",
		"64cf3369": `service: payments
ttl: 48h
namespace: header:X-Tenant
settle: /outcome
routes:
- {path: /charges, key: required, same: [order, items.id], same-then: refuse, cancel: true, unknown: [500], ignore: [sent_at], recorded: [429]}
- {path: "/hooks/{id}", key-field: event.id, namespace: shared, on-lapse: retry, not-recorded: [400], methods: [PUT]}
`,
	} {
		if settings := parseGateway(t, file).requestSettings(); protocol.HashHex(settings, 4) != want {
			t.Errorf("the digest of %s is not %s", settings, want)
		}
	}
}

func TestTheDigestHasEverySettingOfARequest(t *testing.T) {
	const file = "routes: [{path: /charges}]\n"
	before := parseGateway(t, file).requestSettings()
	for field := range reflect.TypeFor[gateway.Settings]().Fields() {
		for _, inRoute := range []bool{false, true} {
			c := parseGateway(t, file)
			settings := &c.Default
			if inRoute {
				settings = &c.routes[0].Settings
			}
			switch v := reflect.ValueOf(settings).Elem().FieldByIndex(field.Index); v.Kind() {
			case reflect.String:
				v.SetString("other")
			case reflect.Slice:
				v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			case reflect.Pointer:
				v.Set(reflect.ValueOf(new(true)))
			default:
				v.SetInt(7)
			}
			// The path of that file may differ between hosts.
			if changed := c.requestSettings() != before; changed != (field.Name != "SettleHeaderFile") {
				t.Errorf("%s (in a route: %v) changes the digest: %v", field.Name, inRoute, changed)
			}
		}
	}
	// A setting of the whole gateway is not in the digest. None of these decides which requests are
	// the same, except Service, which is reported by itself.
	known := map[string]bool{}
	for _, name := range []string{
		"Cluster", "Upstreams", "Routes", "Service", "HealthPath", "ThirdParty", "AccessLog", "Default", "UpstreamHost", "IdleTimeout", "MaxBuffered",
		"MaxWaitersPerKey", "MaxWait", "MaxInFlight", "MaxInFlightPerNamespace", "MaxWaiters", "NodesTTL", "Dial", "Metrics", "Audit", "Log",
	} {
		known[name] = true
	}
	for field := range reflect.TypeFor[gateway.Config]().Fields() {
		if !known[field.Name] {
			t.Errorf("if %s decides which requests are the same, move it to gateway.Settings: otherwise name it above", field.Name)
		}
	}
}
