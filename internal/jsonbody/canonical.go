// Package jsonbody parses the bodies that clients send, finds values in them, and puts them into a canonical form for hashing.
package jsonbody

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"fmt"
	"strconv"
	"strings"
)

// Numbers selects how AppendCanonical writes numbers.
type Numbers int

const (
	// AsSent leaves them as they are: 1.0 and 1 differ.
	AsSent Numbers = iota
	// Exact writes them as RFC 8785 does: 1.50 is 1.5. But it never rounds, so two different
	// amounts never look the same.
	Exact
)

// AppendCanonical appends v in a form that does not depend on the order of fields, on white space
// and on how strings are escaped. Stored hashes, such as the fingerprint of a request, are made
// from it. So the form must never change, or retries would count as other requests.
//
// A string that is not valid Unicode, such as half of a surrogate pair, has no such form. If v has
// one, all its strings stay as they are.
func AppendCanonical(b []byte, v jsontext.Value, numbers Numbers) ([]byte, error) {
	if numbers == Exact {
		canonical, err := AppendCanonical(nil, v, AsSent)
		if err != nil {
			return b, err
		}
		return appendExact(b, canonical), nil
	}
	order := jsontext.ReorderRawObjects(true)
	if out, err := jsontext.AppendFormat(b, v, order); err == nil {
		return out, nil
	}
	return jsontext.AppendFormat(b, v, order, jsontext.AllowInvalidUTF8(true), jsontext.PreserveRawStrings(true))
}

// appendExact appends valid JSON with each number as exactNumber writes it.
func appendExact(b, json []byte) []byte {
	for i := 0; i < len(json); {
		n := 1 // the length of the token at i
		switch c := json[i]; {
		case c == '"': // a string is copied whole, as it may contain digits
			for ; json[i+n] != '"'; n++ {
				if json[i+n] == '\\' {
					n++
				}
			}
			n++
		case c == '-' || c >= '0' && c <= '9':
			n = len(json[i:]) - len(bytes.TrimLeft(json[i:], "-+.eE0123456789"))
			b = append(b, exactNumber(string(json[i:i+n]))...)
			i += n
			continue
		}
		b = append(b, json[i:i+n]...)
		i += n
	}
	return b
}

// exactNumber returns a JSON number as ECMAScript writes it (RFC 8785, section 3.2.2.3), but does
// not round it first. Whole numbers without an exponent stay as they are.
func exactNumber(s string) string {
	unsigned := strings.TrimPrefix(s, "-")
	sign := s[:len(s)-len(unsigned)]
	mantissa, exponent, _ := strings.Cut(strings.ToLower(unsigned), "e")
	whole, fraction, _ := strings.Cut(mantissa, ".")
	digits := strings.TrimLeft(whole+fraction, "0")
	power, err := strconv.ParseInt(cmp.Or(exponent, "0"), 10, 30)
	switch {
	case digits == "":
		return "0"
	case whole == unsigned, err != nil: // a whole number, or an exponent that no number type has
		return s
	}
	// The value is 0.digits times 10 to the power of point: 12.50 has the digits 125, and point 2.
	point := int(power) + len(digits) - len(fraction)
	digits = strings.TrimRight(digits, "0")
	switch n := len(digits); {
	case n <= point && point <= 21:
		return sign + digits + strings.Repeat("0", point-n) // 1200
	case 0 < point && point <= 21:
		return sign + digits[:point] + "." + digits[point:] // 12.5
	case -6 < point && point <= 0:
		return sign + "0." + strings.Repeat("0", -point) + digits // 0.00125
	case n > 1:
		digits = digits[:1] + "." + digits[1:]
	}
	return fmt.Sprintf("%s%se%+d", sign, digits, point-1) // 1.25e+30
}
