package rules

import (
	"regexp"
	"slices"
	"strings"
)

// The gateway and the Go middleware guess from a key's text whether two callers can have chosen it independently.
// A wrong guess refuses a correct request, so each test reports only what it is sure of.
// Some keys pass neither, such as report-2027-01-06T00:00:00Z.

var (
	uuidText     = regexp.MustCompile(`[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}`)
	alphanumeric = regexp.MustCompile(`[0-9A-Za-z]+`)
	wordOrNumber = regexp.MustCompile(`^([0-9]+|[A-Za-z][a-z]{0,18}|[A-Z]{1,19})$`)
	base64Run    = regexp.MustCompile(`[0-9A-Za-z_+/-]{20,}`)
)

// MinUniqueKey is the length from which no two callers have one key by chance.
const MinUniqueKey = 20

// IsPlainKey reports whether the key is surely not random. It is short, as order-7 is, or has only
// words and numbers between its punctuation, as subscribe-pro-2026-12-28 has.
func IsPlainKey(key string) bool {
	if len(key) < MinUniqueKey {
		return true
	}
	isMixed := func(part string) bool { return !wordOrNumber.MatchString(part) }
	return !uuidText.MatchString(key) && !slices.ContainsFunc(alphanumeric.FindAllString(key, -1), isMixed)
}

// IsRandomKey reports whether a generator of random ids has surely made the key, or a part of it. That part is
// a UUID, or 20 letters and digits as in a ULID, or 20 characters of base64 as in a Nano ID.
func IsRandomKey(key string) bool {
	if IsPlainKey(key) {
		return false
	}
	isLongID := func(part string) bool { return len(part) >= 20 && strings.Trim(part, "0123456789") != "" }
	isScrambled := func(run string) bool { return changesOfClass(run) >= 5 }
	return uuidText.MatchString(key) || slices.ContainsFunc(alphanumeric.FindAllString(key, -1), isLongID) ||
		slices.ContainsFunc(base64Run.FindAllString(key, -1), isScrambled)
}

// changesOfClass counts the neighbours that differ in being a small letter, a capital or a digit: 2 in aaB7-x.
func changesOfClass(text string) (n int) {
	class := func(c byte) int {
		return slices.IndexFunc([]string{"az", "AZ", "09"}, func(ends string) bool { return ends[0] <= c && c <= ends[1] })
	}
	for i := 1; i < len(text); i++ {
		if a, b := class(text[i-1]), class(text[i]); a != b && a >= 0 && b >= 0 {
			n++
		}
	}
	return n
}
