package protocol

import (
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"regexp"
	"strings"

	"github.com/onced/onced/internal/limits"
)

// ParseKey returns the key in the header name. It may be bare or a quoted string (RFC 9651): abc,
// "abc" and "abc";v=1 are the same key. A bare key has no comma, because a proxy joins repeated headers
// with one. The error is KeyMissing if there is no such header, otherwise KeyInvalid.
func ParseKey(h http.Header, name string) (string, error) {
	lines := h.Values(name)
	switch {
	case len(lines) == 0:
		return "", KeyMissing.With("send the header " + name)
	case len(lines) > 1:
		return "", KeyInvalid.With(name + " is sent more than once: send one")
	}
	key := strings.Trim(lines[0], " \t")
	if strings.HasPrefix(key, `"`) {
		var ok bool
		if key, ok = unquote(key); !ok {
			return "", KeyInvalid.With(`a quoted ` + name + ` is a string of RFC 9651: "…" with \" and \\ as its only escapes`)
		}
	} else if strings.ContainsAny(key, `,"`) {
		return "", KeyInvalid.With(`a bare ` + name + ` has no comma and no quote: send it as a quoted string`)
	}
	if err := CheckKey(key); err != nil {
		return "", err
	}
	return key, nil
}

func CheckKey(key string) error {
	switch {
	case key == "":
		return KeyInvalid.With("the key is empty: use 1 to 255 bytes of visible ASCII")
	case len(key) > limits.MaxKey:
		return KeyInvalid.With("the key is longer than 255 bytes")
	case !limits.IsKey(key):
		return KeyInvalid.With("the key has a byte that is not visible ASCII (0x21 to 0x7E)")
	}
	return nil
}

// CheckNotMissingValue refuses the keys that a client sends if its variable for the key was never set. All of
// that client's requests would share one key, so a second equal order would get the first one's response.
// It is not part of CheckKey, because the Key API must reach every key that is stored.
func CheckNotMissingValue(key string) error {
	if key == "undefined" || key == "null" {
		return KeyInvalid.With(`the key is "` + key + `", which is how a program prints a missing value: generate a random key for each operation, such as a UUID`)
	}
	return nil
}

// parameters matches what may follow a quoted string (RFC 9651), such as ;v=1 or ;a;b="c".
var parameters = regexp.MustCompile(`^(?:; *[a-z*][a-z0-9_.*-]*(?:=(?:%?"(?:[^"\\]|\\.)*"|[^";,\s]+))?)+$`)

// unquote returns the content of the quoted string (RFC 9651) that s begins with, and ignores its
// parameters. It returns false for any escape but \" and \\, and if anything else follows the string.
func unquote(s string) (string, bool) {
	content := make([]byte, 0, len(s))
	for i := 1; i < len(s); i++ {
		switch rest := s[i+1:]; s[i] {
		case '"':
			return string(content), rest == "" || parameters.MatchString(rest)
		case '\\':
			if rest == "" || rest[0] != '"' && rest[0] != '\\' {
				return "", false
			}
			i++
		}
		content = append(content, s[i])
	}
	return "", false
}

// FormatKey returns key as a header value. It is quoted if it contains a comma or a quote.
func FormatKey(key string) string {
	if !strings.ContainsAny(key, `,"`) {
		return key
	}
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(key) + `"`
}

// KeyHeaderOf returns the name of the header to read the key from. That is own, the configured
// header. It is Idempotency-Key if own is "", or if the request has only Idempotency-Key.
func KeyHeaderOf(h http.Header, own string) string {
	if own == "" || len(h.Values(own)) == 0 && len(h.Values(KeyHeader)) > 0 {
		return KeyHeader
	}
	return own
}

// The cluster usually stores a key as the client sent it. These are the exceptions:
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
