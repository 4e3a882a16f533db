package config

import (
	"slices"
	"time"
)

// A preset says what a route is, and supplies the values that such a route needs. The route's own
// settings override the preset, and the preset overrides the gateway's defaults:
//
//	gateway   wait: 5s, ttl: 48h
//	route     preset: payment, key: optional
//	result    key: optional (route), wait: 30s (preset), ttl: 48h (gateway)
//
// A route with any preset also gets other spellings of its path, and a payment route recognises a request
// in all namespaces (package identity). A payment route does not start if it can charge twice (payment.go).
const (
	PresetPayment = "payment"
	PresetWebhook = "webhook"
	presetOff     = "off" // for a flag that overrides the preset of the file
	// ACP and UCP are protocols of shopping agents. Each is a preset, and a value of Settings.Errors.
	ACP, UCP = "acp", "ucp"
)

var presets = map[string]Settings{
	PresetPayment: {Key: KeyRequired, OnLapse: "block", Wait: 30 * time.Second, Canonical: new(true)},
	// Senders repeat an event until it gets a 2xx, and may deliver one event to several endpoints.
	// Stripe counts the deliveries that are left in pending_webhooks.
	PresetWebhook: {Key: KeyRequired, Namespace: "path,query", OnLapse: "retry", Ignore: []string{"pending_webhooks"}, NotRecorded: slices.Concat(StatusClass(3), StatusClass(4))},
	// Both protocols scope a key to one agent and one endpoint. NotRecorded has the errors that come before
	// any work, such as an invalid signature. ACP compares JSON by content, and UCP byte for byte.
	ACP: {Errors: ACP, Key: KeyRequired, Canonical: new(true), Namespace: "authorization,path", NotRecorded: []int{401}},
	// A UCP agent may sign its requests instead of sending Authorization, and a replay must carry the
	// response's signature. After a 409 it buys again with a new key, so its retry waits. UCP recommends 48 hours.
	UCP: {
		Errors: UCP, Key: KeyRequired, Namespace: "header:UCP-Agent,method,path", Wait: 30 * time.Second, TTL: 48 * time.Hour,
		NotRecorded: []int{400, 401, 403, 422, 424}, KeepHeaders: []string{"Content-Digest", "Signature", "Signature-Input"},
	},
}

// webhookTTL outlasts the three days for which Stripe delivers an event again.
const webhookTTL = 96 * time.Hour

// StatusClass returns the statuses that 4xx stands for, if class is 4.
func StatusClass(class int) []int {
	all := make([]int, 100)
	for i := range all {
		all[i] = 100*class + i
	}
	return all
}

func isProtocol(name string) bool { return name == ACP || name == UCP }

func (s Settings) HasPreset() bool { return s.Preset != "" && s.Preset != presetOff }

func (s Settings) IsPayment() bool { return s.Preset == PresetPayment }

// FromPreset returns the values that the route's own preset supplies, also those that the route
// overrides. d has the gateway's settings. All other fields are zero.
func (r Route) FromPreset(d Settings) Route {
	if !r.HasPreset() {
		return Route{}
	}
	supplied := Route{Settings: inherited(presets[r.Preset], r.Settings)}
	if isProtocol(r.Preset) {
		supplied.Methods = r.AllMethods()
	}
	if r.Preset == PresetWebhook && r.Path != "" { // for the gateway's own preset, see Effective
		supplied.TTL = max(webhookTTL, d.TTL)
	}
	if !r.IsPayment() {
		return supplied
	}
	merged := r.WithDefaults(d)
	if len(merged.Same) > 0 {
		supplied.SameThen = "refuse"
	}
	if merged.Sources().Has(CallerNamespace) && merged.whyCancelIsUnsafe() == "" && merged.cancelDoubt() == "" && r.IsForSomePaths() {
		supplied.Cancel = new(true)
	}
	return supplied
}

// resolved returns the route with all its values: its own, its preset's, and those of d, the gateway's settings.
func (r Route) resolved(d Settings) Route {
	FillZero(&r.Settings, r.FromPreset(d).Settings)
	r.Settings = r.WithDefaults(d)
	return r
}

// Effective returns the route as a gateway applies it: resolved, and with the lease and statuses that follow from that.
func (r Route) Effective(d Settings) Route {
	if d.Preset == PresetWebhook && d.TTL == Defaults.TTL { // not in presets, as a node's API shares the gateway's ttl
		d.TTL = webhookTTL
	}
	r = r.resolved(d)
	r.Recorded, r.NotRecorded = withoutClassTimeout(r.Recorded), withoutClassTimeout(r.NotRecorded)
	if r.OnLapse == "retry" && r.Lease == Defaults.Lease {
		r.Lease = retryLease
	}
	return r
}
