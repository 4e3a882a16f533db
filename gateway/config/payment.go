package config

import (
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/onced/onced/internal/configcheck"
)

// This file finds settings with which a card can be charged twice, or a paid key be cancelled. A check that
// depends on the preset lists it in its names, so that it is also reported if the route inherits the other values.

// strictIfPayment turns all warnings about a payment route into errors.
func (s Settings) strictIfPayment(all configcheck.Errors) configcheck.Errors {
	for _, m := range all {
		if s.IsPayment() && m.Tolerated {
			m.Tolerated, m.Names = false, append(m.Names, "preset")
		}
	}
	return all
}

// moneyErrors checks the settings that routes and the gateway have. namespace is s.Namespace, parsed.
func (s Settings) moneyErrors(namespace Sources) (all configcheck.Errors) {
	why := s.cancelDoubt()
	all.Add(s.Cancels() && why != "" && s.whyCancelIsUnsafe() == "", "cancel namespace preset", "cancel: a paid request may be reported as cancelled: %s", why)
	for _, from := range namespace {
		unrepeated := from.Kind == "header" && s.Settles() && !slices.Contains(s.RepeatedHeaders(), http.CanonicalHeaderKey(from.Name))
		all.Warn(unrepeated && (namesTenant.MatchString(from.Name) || !namesCredential.MatchString(from.Name)), "settle namespace",
			"settle %s: the outcome check lacks the header %s. If that selects a database, the wrong database reports that nothing was done, and the card is charged twice: add it to settle-repeat, and leave it out of caller-headers", s.Settle, from.Name)
	}
	listsTimeout := slices.Contains(withoutClassTimeout(s.NotRecorded), http.StatusRequestTimeout) || slices.Contains(withoutClassTimeout(s.Recorded), http.StatusRequestTimeout)
	all.Add(listsTimeout && (s.Settles() || s.IsPayment()), "not-recorded recorded settle preset", "not-recorded or recorded has 408, which a service uses to report an unknown outcome, so the card may be charged twice: remove it")
	if !s.IsPayment() {
		return all
	}
	all.Add(s.Key == KeyOff, "key preset", "key off: every retry of a payment would charge again: use required, or optional until all clients send keys")
	all.Add(s.OnLapse == "retry", "on-lapse preset", "on-lapse retry: the retry of a payment would charge again after a crash: use block, with settle if the service has a ledger")
	mayFollowCharge := func(status int) bool {
		return status >= http.StatusInternalServerError || status/100 == 3 && status != http.StatusTemporaryRedirect && status != http.StatusPermanentRedirect
	}
	if i := slices.IndexFunc(s.NotRecorded, mayFollowCharge); i >= 0 {
		all.Add(true, "not-recorded preset", "not-recorded %d: this status may follow a charge, and the retry would charge again: remove it, and set settle so that the gateway checks the outcome", s.NotRecorded[i])
	}
	return all
}

// OpenSettlePaths returns an error for each route whose outcome check clients can reach through another
// route, by the index of the first. d are the gateway's settings.
func OpenSettlePaths(routes []Route, d Settings) map[int]*configcheck.Error {
	keyed := map[string]string{} // the paths of the routes that take keys
	for _, r := range routes {
		if r.resolved(d).Key != KeyOff {
			keyed[PlainPath(r.Path)] = r.Path
		}
	}
	all := map[int]*configcheck.Error{}
	for i, r := range routes {
		s := r.resolved(d).Settings
		if open, ok := keyed[PlainPath(s.Settle)]; ok && s.Settles() && s.Settle != r.Path { // Route.Validate reports that
			all[i] = new(configcheck.Errors).Add(true, "settle", "settle %s: clients reach this path through the route %s, and the service would take them for a gateway: remove that route, or use a separate path for outcome checks", s.Settle, open)
		}
	}
	return all
}

// namesCredential matches the names of headers that identify a caller. They must not be stored for
// settle-repeat. namesTenant matches those that select a tenant all the same, such as X-Tenant-Key.
var (
	namesCredential = regexp.MustCompile(`(?i)key|token|auth|secret|session|signature|user|agent`)
	namesTenant     = regexp.MustCompile(`(?i)tenant-?key|authority`)
)

// cancelDoubt says why a cancellation may get another namespace than its request, or "". It then finds
// no record, and cannot stop a late request.
func (s Settings) cancelDoubt() string {
	for _, from := range s.Sources() {
		switch {
		case from.Optional, from.Kind == "query":
			return "a cancellation without the " + strings.ReplaceAll(from.String(), ":", " ") + " of the original request is applied to another namespace: remove that source from namespace, or require it"
		case from.Kind == "path" && !s.HasPreset():
			return "a cancellation that spells the path differently is applied to another namespace: remove path from namespace, or set a preset"
		case from.isToken() && s.IsPayment():
			return "a cancellation would apply to one token only, and a delayed request with a refreshed token would still charge: set caller-url, and use namespace caller"
		}
	}
	return ""
}

const (
	cancelsEverywhere = "if it is set for all paths, a cancellation that is meant for another service, or for a path that a proxy rewrites, " +
		"succeeds even though the request has run: set it only on the routes that need it"
	settlesEverywhere = "if it is set for all paths, the service reports that nothing was done for requests to paths that its ledger does not track, " +
		"and their retries run again: set it only on the routes that the ledger tracks"
)

// withoutClassTimeout returns statuses without 408 if they have all of 4xx. A service sends 408 if the
// card may have been charged, and whoever writes 4xx means errors before any work.
func withoutClassTimeout(statuses []int) []int {
	if slices.Contains(statuses, 499) && slices.Contains(statuses, 498) { // nobody lists these one by one
		return without(statuses, []int{http.StatusRequestTimeout})
	}
	return statuses
}

// whyCancelIsUnsafe says why a route with these settings cannot let clients cancel keys, or "". With
// such settings, a client could be told that its request never runs although it has.
func (s Settings) whyCancelIsUnsafe() string {
	namespace := s.Sources()
	switch {
	case s.Key == KeyOff:
		return "with key: off, requests run regardless of their key"
	case s.RenewedToken == "run" && slices.ContainsFunc(namespace, Source.IsAuthorization):
		return "with renewed-token: run, a key looks unused under a new token, although its request has run"
	case s.freesAfterError() != "":
		return s.freesAfterError()
	case len(namespace) > 0 && !slices.ContainsFunc(namespace, Source.NamesCaller):
		return "with namespace " + s.Namespace + " callers share their keys, and one could cancel the request of another"
	}
	return ""
}

// freesAfterError says why a key can be free although its request has run, or "".
func (s Settings) freesAfterError() string {
	switch {
	case s.OnLapse == "retry":
		return "with on-lapse: retry, a key can be claimed again after an error, although its request may have run"
	case slices.ContainsFunc(s.NotRecorded, func(status int) bool { return status >= http.StatusInternalServerError }):
		return "a 5xx status in not-recorded releases the key, although its request may have run"
	}
	return ""
}
