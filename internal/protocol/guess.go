package protocol

import (
	"regexp"
	"slices"
	"strings"
	"uuid"
)

// The gateway and the Go middleware guess from a key's text whether two callers can have chosen it independently.
// A wrong guess refuses a correct request, so each test reports only what it is sure of.
// Some keys pass neither, such as report-b2b-2027-01-06.

var (
	alphanumeric = regexp.MustCompile(`[0-9A-Za-z]+`)
	base64Run    = regexp.MustCompile(`[0-9A-Za-z_+/-]{20,}`)
	timestamp    = regexp.MustCompile(`[0-9]{4}-?[0-9]{2}-?[0-9]{2}T[0-9:.-]+Z?`)
	// JavaScript's Date.now() and Math.random().toString(36), of which one in 30 has only letters
	timeAndRandom = regexp.MustCompile(`[0-9]{13}[-_.][0-9a-z]{5,}$`)

	word     = regexp.MustCompile(`^([A-Za-z][a-z]*|[A-Z]+|[A-Za-z][a-z]{2,}([A-Z][a-z]{3,})+)$`) // plan, INV, createOrder
	label    = regexp.MustCompile(`^([A-Za-z][a-z]{2,7}[0-9]+|[A-Z]{3}[0-9]+|[vVQW][0-9]{1,2})$`) // user123, INV0042, v2
	byChance = regexp.MustCompile(`[b-df-hj-np-tv-xz]{5}|^[A-Fa-f]+[0-9]+$`)                      // five consonants in a row, or hex
)

// MinUniqueKey is the length from which no two callers have one key by chance.
const MinUniqueKey = 20

// IsPlainKey reports whether the key is surely not random. It is short, as order-7 is, or has only
// words, numbers and timestamps between its punctuation, as subscribe-v2-2026-12-28 has.
// About 3 Nano IDs in a million are plain by chance.
func IsPlainKey(key string) bool {
	if len(key) < MinUniqueKey {
		return true
	}
	if hasUUID(key) || timeAndRandom.MatchString(key) {
		return false
	}
	return !slices.ContainsFunc(alphanumeric.FindAllString(timestamp.ReplaceAllString(key, "-"), -1), mayBeRandom)
}

// hasUUID reports whether the key contains a UUID with hyphens.
func hasUUID(key string) bool {
	const size = 36
	for ; len(key) >= size; key = key[1:] {
		if _, err := uuid.Parse(key[:size]); err == nil {
			return true
		}
	}
	return false
}

// mayBeRandom reports whether a run of letters and digits is no number, word or label.
func mayBeRandom(part string) bool {
	if strings.Trim(part, "0123456789") == "" {
		return false
	}
	return len(part) >= MinUniqueKey || !word.MatchString(part) && !label.MatchString(part) || byChance.MatchString(part)
}

// IsRandomKey reports whether a generator of random ids has surely made the key, or a part of it. That part is
// a UUID, or 20 letters and digits as in a ULID, or 20 characters of base64 as in a Nano ID.
func IsRandomKey(key string) bool {
	if IsPlainKey(key) {
		return false
	}
	isLongID := func(part string) bool { return len(part) >= 20 && strings.Trim(part, "0123456789") != "" }
	isScrambled := func(run string) bool { return changesOfClass(run) >= 5 }
	return hasUUID(key) || slices.ContainsFunc(alphanumeric.FindAllString(key, -1), isLongID) ||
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
