package main

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/onced/onced/internal/configcheck"
)

// This file reads the settings of serve and gateway from the environment.

// variableOf returns the environment variable for a flag: ONCED_LOG_LEVEL for log-level.
func variableOf(flag string) string {
	return "ONCED_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

func (c *sources) variables() map[string]string {
	if c.environ == nil {
		c.environ = os.Environ
	}
	all := map[string]string{}
	for _, variable := range c.environ() {
		if name, text, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "ONCED_") {
			all[name] = text
		}
	}
	return all
}

// takeVariables sets the flags that have a variable, and removes that from variables. Unless withGateway
// is true, it leaves those that a node knows only because onced gateway has them.
func (c *sources) takeVariables(variables map[string]string, withGateway bool) {
	for _, flag := range c.flags {
		for _, name := range append([]string{flag.Name}, flag.Aliases...) {
			variable := variableOf(name)
			text, given := variables[variable]
			if !given || !withGateway && isGatewaysName(flag, name) {
				continue
			}
			delete(variables, variable)
			if c.origins[flag.Name].Line > 0 { // a variable overrides the file
				delete(c.origins, flag.Name)
				delete(c.given, name)
			}
			c.noteGiven(name, text)
			at := configcheck.Origin{Source: "environment " + variable}
			// An error in the variable does not matter if the command line overrides it.
			if err := c.set(flag, text, at); err != nil && c.origins[flag.Name] != fromFlag {
				c.wrong.Add(true, "", "%w", err).At = at
			}
		}
	}
}

// reportVariables reports the variables that no flag has taken. A misspelt setting prevents the start.
func (c *sources) reportVariables(variables map[string]string, withGateway bool) {
	settings := map[string]bool{} // whether this process reads the variable
	for _, flag := range c.flags {
		for _, name := range append([]string{flag.Name}, flag.Aliases...) {
			settings[variableOf(name)] = withGateway || !isGatewaysName(flag, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		_, ofGateway := settings[name]
		switch {
		case ofGateway: // a node may share its environment with a sidecar
			c.wrong.Warn(true, "", "%s is not a setting of onced serve without --upstream, and has no effect", name)
		case strings.HasSuffix(name, "_KEY_MEMBER"): // a setting up to 0.18.0. With only a warning, requests would lose their keys
			c.wrong.Add(true, "", "%s is no longer a setting: rename it to %sFIELD", name, strings.TrimSuffix(name, "MEMBER"))
		case otherVariables.MatchString(name), strings.HasPrefix(variables[name], "tcp://"): // Kubernetes and Docker set ONCED_PORT to such a value
		default:
			meant := meantVariable(name, settings)
			c.wrong.Add(meant != "", "", "%s is not a setting: write %s, or remove the variable", name, meant)
			c.wrong.Warn(meant == "", "", "%s is not a setting, and has no effect", name) // it may be an application's
		}
	}
}

// meantVariable returns the setting that name is a misspelling of, or "". It allows one edit only: an
// application's ONCED_URL is two edits from ONCED_TTL.
func meantVariable(name string, settings map[string]bool) string {
	for _, setting := range slices.Sorted(maps.Keys(settings)) {
		if settings[setting] && setting != "ONCED_HELP" && withinOneEdit(strings.ToUpper(name), setting) {
			return setting
		}
	}
	return ""
}

// withinOneEdit reports whether a and b differ by at most one added, dropped or replaced character, or by two swapped neighbours.
func withinOneEdit(a, b string) bool {
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return len(a) <= 1 && len(b) <= 1 || len(a) == 2 && len(b) == 2 && a[0] == b[1] && a[1] == b[0]
}

// otherVariables matches the variables ONCED_… that are no settings of serve or gateway. They
// belong to other commands, to scripts/cluster, to the configuration of HAProxy or to the container
// image. Kubernetes sets some for a service named onced, and Docker for a linked container.
var otherVariables = regexp.MustCompile(`^ONCED_(ADDR|TOKEN|(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?)|NAME|ENV_\w+|` +
	`CLUSTER_(BINARY|DIR|FLAGS)|(HTTP|RAFT|GATEWAY)_BASE|(API|GATEWAY)_BIND|(API|GATEWAY|CHECK)_SSL|N\d(_\w+)?|DATA_DIR)$`)
