package main

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/configcheck"
)

// This file requires the settings of a route for which no default can be right. For example, one key and body
// arrive under two tokens. That is a retry if tokens are renewed, and a second customer's order if they are not.

var errNoScope = errors.New("no key scope is set")

const scopeAdvice = "set caller-url or namespace, as docs/gateway/key-scope.md explains. " +
	"If this gateway has run without them, keep its keys with `namespace: authorization`, and `namespace: optional-authorization` on routes with guests. " +
	"If users of such a route have sessions, list optional-cookie:NAME too, while no retry with both a token and that cookie is in flight"

// scopeChoices follows the line of errNoScope, unless the log is JSON.
const scopeChoices = `
Say who the callers are. Write one of these at the top level of the file, or pass it as a flag (--caller-url /me):

  # Users with sessions or tokens: a path of your service that returns the user as JSON, and the field with the id
  caller-url: /me
  caller-id: user.id

  # Callers that a header names
  namespace: header:X-Api-Key

  # API keys in Authorization that never change
  namespace: authorization
  renewed-token: run

  # Tokens that are renewed, if the service has no /me
  namespace: authorization

Give each path with other callers a route:

  routes:
    # A login, or another path that sets a cookie, because a replay has no Set-Cookie
    - {path: /login, key: off}
    # Callers who are anonymous, or all your own. They share their keys, which must be random
    - {path: /newsletter, namespace: shared}
    # Users, and guests whom caller-url does not know. List every cookie that identifies a user or a guest: requests
    # with none of them share their keys. Here, a retry with a renewed token or session gets 409 instead of its response
    - {path: /cart, namespace: [optional-authorization, "optional-cookie:SESSION", "optional-cookie:GUEST"]}
`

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
	all.Add(len(unscoped) > 0, "", "%w for %s, so a retry could run again, or get another caller's response: %s", errNoScope, strings.Join(unscoped, ", "), scopeAdvice).At = inFile
	return all
}
