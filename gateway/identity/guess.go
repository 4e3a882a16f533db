package identity

import (
	"regexp"
	"slices"
)

// The gateway guesses from a key's text whether two callers can have chosen it independently.
// A wrong guess refuses a correct request, so each test reports only what it is sure of.

var (
	uuidText     = regexp.MustCompile(`[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}`)
	alphanumeric = regexp.MustCompile(`[0-9A-Za-z]+`)
	wordOrNumber = regexp.MustCompile(`^([0-9]+|[A-Za-z][a-z]{0,18}|[A-Z]{1,19})$`)
)

// IsPlain reports whether the key is surely not random. It is short, as order-7 is, or has only
// words and numbers between its punctuation, as subscribe-pro-2026-12-28 has.
func (k Key) IsPlain() bool {
	if !k.IsUnique() {
		return true
	}
	isMixed := func(part string) bool { return !wordOrNumber.MatchString(part) }
	return !uuidText.MatchString(k.Sent) && !slices.ContainsFunc(alphanumeric.FindAllString(k.Sent, -1), isMixed)
}
