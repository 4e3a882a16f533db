package main

import (
	"net/url"
	"slices"
	"strings"

	"github.com/onced/onced/internal/configcheck"
)

// This file keeps passwords out of the messages about settings. No setting accepts an address with a
// password, and most checks quote the value that they refuse. So this check runs first, and if it
// finds a password, the others do not run.

// addressSettings are the settings that take an address, or a path in whose place one may write a URL.
var addressSettings = strings.Fields("http-addr raft-addr raft-advertise peers join http-names nodes listen addr metrics-addr " + // addr is gateway-addr
	"upstream upstream-health caller-url cors-origins settle path")

// passwordErrors returns an error for each setting, also of a route, whose address has a password.
func (c *sources) passwordErrors() (all configcheck.Errors) {
	check := func(s *flagSet, place string) {
		for _, flag := range s.flags {
			name := strings.TrimPrefix(flag.Name, "gateway-")
			wrong := slices.Contains(addressSettings, name) && hasPassword(name, textsOf(flag))
			m := all.Add(wrong, "", "%s%s: remove the user and password from the address", place, flag.Name)
			if at := s.origins[flag.Name]; at != fromFlag {
				m.At = at
			}
		}
	}
	check(&c.flagSet, "--")
	for _, r := range c.routes {
		check(&r.flagSet, "routes: ")
	}
	return all
}

// hasPassword reports whether the items of a setting have a colon, and later an @ that is not part of a
// path or a query. The two may be in different items, since a comma in a password splits the address.
// parsePeers has refused such pieces already, so each peer stands alone.
func hasPassword(setting string, items []string) bool {
	colon := false
	for _, item := range items {
		at := strings.LastIndex(item, "@")
		if at >= 0 && (colon || strings.Contains(item[:at], ":")) && !isPathOrPlainURL(setting, item) {
			return true
		}
		colon = setting != "peers" && (colon || strings.Contains(item, ":"))
	}
	return false
}

// isPathOrPlainURL reports whether text is like /users/@me or https://login.example/users/@me, in a
// setting that takes such a path or URL.
func isPathOrPlainURL(setting, text string) bool {
	switch setting {
	case "path", "settle", "upstream-health":
		return strings.HasPrefix(text, "/")
	case "upstream", "caller-url":
		u, err := url.Parse(text)
		return err == nil && u.User == nil && u.Fragment == "" && (u.Host != "" || text[0] == '/')
	}
	return false
}
