package protocol

import (
	"crypto/sha256"
	"encoding/base64"

	"github.com/onced/onced/internal/limits"
)

// The cluster usually stores a key as the client sent it. This file has the exceptions:
//
//	order-7   behind the Go middleware          47DEQ…uFU.order-7   (a hash of the caller first)
//	order 7   at a gateway with errors: acp     hash:0fc89…ad33     (keys cannot have a space)

// MiddlewareKey returns the key under which the Go middleware stores a key of a namespace:
// hash(namespace).key, or hash(namespace)#hash(key) if that would be too long. The separators
// differ, so a short key that equals the hash of a long one is still stored under another key.
func MiddlewareKey(namespace, key string) string {
	return base64Hash(namespace) + middlewareSuffix(key)
}

func middlewareSuffix(key string) string {
	if base64HashLength+1+len(key) <= limits.MaxKey {
		return "." + key
	}
	return "#" + base64Hash(key)
}

const base64HashLength = 43

// base64Hash returns the SHA-256 of s in base64, whose characters a key may contain.
func base64Hash(s string) string {
	sum := sha256.Sum256([]byte(s))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

// HashedKey returns the key under which a gateway stores a text that is no valid key.
func HashedKey(text string) string { return "hash:" + HashHex(text, 16) }

// StoredForms returns what to search for, given a key as a client sent it. keys are whole stored keys.
// The middleware's form begins with an unknown caller's hash, so afterCaller is only its end: ".order-7".
func StoredForms(key string) (keys []string, afterCaller string) {
	keys = []string{key, HashedKey(key)}
	if bare, quoted := unquote(key); quoted { // a header may have the key in quotes
		keys, key = append(keys, bare), bare
	}
	return keys, middlewareSuffix(key)
}
