// Package limits has the valid ranges and names that more than one layer checks. It imports nothing of
// onced's, so that both the state machine and the Go library can use it.
//
// The state machine refuses a command beyond these limits, and all nodes must refuse the same commands.
// So a change needs a feature level (fsm/level.go), unless the comment says otherwise.
package limits

import (
	"strings"
	"time"
)

// The ranges of a key's TTL, a claim's lease and a resource's expires_in, each with its text for error messages.
const (
	MinTTL, MaxTTL, TTLRange       = time.Second, 720 * time.Hour, "1s to 720h"
	MinLease, MaxLease, LeaseRange = 100 * time.Millisecond, time.Hour, "100ms to 1h"

	MinLifetime, MaxLifetime, LifetimeRange = time.Second, 3650 * 24 * time.Hour, "1s to 3650d"
)

const (
	// MaxKey is the length of a key in bytes, and of the other short texts: namespaces, fingerprints,
	// attempt ids and the addresses of nodes.
	MaxKey = 255
	// MaxName is the length of the name of a node, a service or a token, and of a resource's id.
	MaxName = 64
	// MaxFence is the largest number that every JSON parser reads exactly.
	MaxFence = 1<<53 - 1
)

// These limits concern only the HTTP API and the gateway, and need no feature level.
const (
	// MaxBody is the highest limit that can be configured for the body of a request or a response.
	MaxBody = 16 << 20
	// MaxPage is how many elements a page of a list may have.
	MaxPage = 1000
)

func IsTTL(d time.Duration) bool { return d >= MinTTL && d <= MaxTTL }

func IsLease(d time.Duration) bool { return d >= MinLease && d <= MaxLease }

// IsStatus reports whether the API and the gateway record a response with this status.
func IsStatus(status int) bool { return status >= 200 && status <= 599 }

// IsKey reports whether s has 1 to MaxKey bytes of visible ASCII.
func IsKey(s string) bool {
	return s != "" && len(s) <= MaxKey && !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' })
}

// IsNamespace reports whether s has 1 to MaxKey bytes, and no NUL, which ends a namespace in the store.
func IsNamespace(s string) bool { return s != "" && len(s) <= MaxKey && strings.IndexByte(s, 0) < 0 }

// IsName reports whether s has 1 to MaxName letters, digits, '-', '_' or '.'.
func IsName(s string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_."
	return s != "" && len(s) <= MaxName && strings.Trim(s, allowed) == ""
}
