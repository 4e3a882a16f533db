package main

import (
	"cmp"
	"slices"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/configcheck"
)

// This file requires the settings of a route for which no default can be right. For example, one key and body
// arrive under two tokens. That is a retry if tokens are renewed, and a second customer's order if they are not.

const scopeAdvice = "Say who the callers are, at the top level or on each route (a setting is also a flag, such as --namespace shared). " +
	"Users with tokens or sessions: `caller-url: /me` and `caller-id: id`, for a path of your service that returns the user as JSON, and the field with the id. " +
	"Callers that a header names: `namespace: header:X-Api-Key`. " +
	"API keys in Authorization that never change: `namespace: authorization` and `renewed-token: run`. " +
	"Tokens that are renewed, and no /me: `namespace: authorization`. " +
	"Anonymous callers, or all your own: `namespace: shared`, on that route. " +
	"Guests and users on one route: `namespace: [optional-authorization, optional-cookie:NAME]` with the session cookie's name, on that route. " +
	"A login, and other paths that need no protection: `key: off`. " +
	"In a file, a route is written as `routes: [{path: /login, key: off}]`. " +
	"If this gateway has run without a key scope, keep its keys with `namespace: authorization`, and `namespace: optional-authorization` on routes with guests"

const keyFieldAdvice = "say what happens to a request in which the gateway finds no key, such as a multipart form or a compressed body. " +
	"With `key: required` it gets 400. With `key: optional` it is forwarded, and its retries run again. Both keep the existing keys"

// unstatedErrors returns an error for the routes that take keys without a key scope, and for each one that
// reads keys from the body without saying whether they are required.
func (c *sharedFlags) unstatedErrors() (all configcheck.Errors) {
	var unscoped []string
	inFile := configcheck.Origin{Source: c.file}
	_, topHasKey := c.topOrigin("key")
	for r := range c.appliedRoutes {
		name := "route " + r.Path
		if r.Path == defaultRoute {
			name = "paths without a route"
		}
		if r.inForce.LacksScope() {
			unscoped = append(unscoped, name)
		}
		keyIsDefault := r.inForce.Key == config.KeyOptional && !topHasKey && !r.has("key")
		all.Add(r.inForce.KeyField != "" && keyIsDefault, "", "%s: key-field %s needs the setting key: %s", name, r.inForce.KeyField, keyFieldAdvice).At = cmp.Or(r.place(), inFile)
	}
	if len(unscoped) > 4 {
		unscoped = slices.Replace(unscoped, 3, len(unscoped)-1, "more routes")
	}
	all.Add(len(unscoped) > 0, "", "no key scope is set for %s, so a retry could run again, or get another caller's response. %s", strings.Join(unscoped, ", "), scopeAdvice).At = inFile
	return all
}
