package fsm

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strings"
)

type Key struct{ Namespace, Key string }

// Operation returns the id of the work behind k. The service gets it in the header Onced-Operation:
// the same with every attempt, through any gateway. No other key has it.
func (k Key) Operation() string {
	sum := sha256.Sum256([]byte(k.Namespace + "\x00" + k.Key))
	return hex.EncodeToString(sum[:16])
}

// Hash returns the beginning of Operation. It stands for k where the key itself must not appear, as
// in a log.
func (k Key) Hash() string { return k.Operation()[:8] }

// LoggedNamespace returns the namespace for a log: "shop/authorization:*" for "shop/authorization:5f2c…".
// The hash has no salt, so a reader of the log could guess a weak password from it.
func (k Key) LoggedNamespace() string { return namespaceHash.ReplaceAllString(k.Namespace, ":*") }

var namespaceHash = regexp.MustCompile(`:[0-9a-f]{32}$`)

// compare orders keys as the store does.
func (k Key) compare(other Key) int {
	return cmp.Or(strings.Compare(k.Namespace, other.Namespace), strings.Compare(k.Key, other.Key))
}
