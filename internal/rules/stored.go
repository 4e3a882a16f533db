package rules

import (
	"crypto/sha256"
	"encoding/base64"
)

// The cluster usually stores a key as the client sent it. This file has the exceptions:
//
//	order-7   behind the Go middleware          47DEQ…uFU.order-7   (a hash of the caller first)
//	order 7   at a gateway with errors: acp     hash:0fc89…ad33     (keys cannot have a space)

// MiddlewareKey returns the key under which the Go middleware stores a key of a namespace:
// hash(namespace).key, or hash(namespace)#hash(key) if that would be too long. The separators
// differ, so two different pairs never get the same key.
func MiddlewareKey(namespace, key string) string { return hash43(namespace) + middlewareSuffix(key) }

func middlewareSuffix(key string) string {
	if hashLength+1+len(key) <= MaxKey {
		return "." + key
	}
	return "#" + hash43(key)
}

// hashLength is the length of what hash43 returns.
const hashLength = 43

// hash43 returns the SHA-256 of s in base64, whose characters a key may contain.
func hash43(s string) string {
	sum := sha256.Sum256([]byte(s))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

// HashedKey returns the key under which a gateway stores a text that is no valid key.
func HashedKey(text string) string { return "hash:" + HashHex(text, 16) }

// StoredForms returns the keys under which the cluster may store one that a client sent. afterCaller
// is that of the Go middleware, without the hash of the namespace.
func StoredForms(key string) (keys []string, afterCaller string) {
	keys = []string{key, HashedKey(key)}
	if bare, quoted := unquote(key); quoted { // a header may have the key in quotes
		keys, key = append(keys, bare), bare
	}
	return keys, middlewareSuffix(key)
}
