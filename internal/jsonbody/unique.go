package jsonbody

import (
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Expression is what the name of a unique field stands for. type+lower(trim(email)) has two parts, and
// its value in {"type":"user","email":" Ann@example.com"} is ["user","ann@example.com"].
type Expression []Part

// Part is a path with its functions. They change only strings, and their order does not matter.
type Part struct {
	Path        string
	Lower, Trim bool
}

const maxParts = 8

// ParseUnique returns the Expression for any name. WhyBadUniqueField says whether that makes sense.
func ParseUnique(name string) (e Expression) {
	for text := range strings.SplitSeq(name, "+") {
		p := Part{Path: text}
		for strings.HasSuffix(p.Path, ")") {
			function, inner, _ := strings.Cut(p.Path[:len(p.Path)-1], "(")
			if function != "lower" && function != "trim" {
				break
			}
			p = Part{inner, p.Lower || function == "lower", p.Trim || function == "trim"}
		}
		e = append(e, p)
	}
	return e
}

// IsExpression reports whether name is a valid unique field, and more than a path.
func IsExpression(name string) bool {
	return ParseUnique(name)[0].Path != name && WhyBadUniqueField(name) == ""
}

// ErrSeveralLists is the error for data with many values in two parts. Nothing says which of them belong together.
var ErrSeveralLists = errors.New("more than one part has several values")

// Each calls visit with the canonical JSON of each value that e has in data, perhaps repeatedly. As in SQL, it has none if a
// part is missing or null.
func (e Expression) Each(data jsontext.Value, visit func(canonical []byte) error) error {
	if len(e) == 1 {
		return e[0].each(data, visit)
	}
	values, list := make([][]byte, len(e)), 0 // list is the part that may have several values
	lists := 0
	for i, p := range e {
		err := p.each(data, func(value []byte) error {
			if values[i] != nil && !slices.Equal(values[i], value) {
				return ErrSeveralLists
			}
			values[i] = value
			return nil
		})
		if err == ErrSeveralLists {
			list, lists = i, lists+1
		} else if err != nil || values[i] == nil {
			return err
		}
	}
	if lists > 1 {
		return ErrSeveralLists
	}
	return e[list].each(data, func(value []byte) error {
		values[list] = value
		return visit(Combine(values))
	})
}

// Combine returns the canonical JSON of an Expression's value, from that of its parts.
func Combine(parts [][]byte) []byte {
	if len(parts) == 1 {
		return parts[0]
	}
	combined := []byte{'['}
	for _, part := range parts {
		combined = append(append(combined, part...), ',')
	}
	combined[len(combined)-1] = ']'
	return combined
}

func (p Part) each(data jsontext.Value, visit func(canonical []byte) error) error {
	return EachAt(data, p.Path, func(value jsontext.Value) error {
		canonical, err := p.Apply(value)
		if err != nil { // no create is accepted with a value that has no canonical form
			return nil
		}
		return visit(canonical)
	})
}

// Apply returns the canonical JSON of a value after p's functions. They leave a string with invalid Unicode as it is.
func (p Part) Apply(value jsontext.Value) ([]byte, error) {
	if (p.Lower || p.Trim) && value.Kind() == '"' {
		if unquoted, err := jsontext.AppendUnquote(nil, value); err == nil {
			text := string(unquoted)
			if p.Lower {
				text = strings.ToLower(text)
			}
			if p.Trim {
				text = strings.TrimSpace(text)
			}
			value = AppendString(nil, text)
		}
	}
	return AppendCanonical(nil, value, Exact)
}

// WhyBadUniqueField says why a name would not make unique what its author meant, and what to write. It returns "" if the name is right.
func WhyBadUniqueField(name string) string {
	const forms = "write a path, lower(PATH) or trim(PATH), or join several with + and without spaces, as in type+lower(trim(email))"
	e, lists := ParseUnique(name), 0
	for _, p := range e {
		switch {
		case strings.ContainsAny(p.Path, "()&") || strings.Contains(p.Path, "||") || strings.Contains(p.Path, "::"):
			return "it has an unknown function or operator, or a misplaced parenthesis: " + forms
		case strings.Contains(p.Path, ",") || severalNames.MatchString(p.Path) || strings.Count(p.Path, "[") != strings.Count(p.Path, "]"): // half of a list that was split at a comma
			return fmt.Sprintf("it is read as a single name: for a unique combination write %s, or else add each field on its own, or for --unique write email,phone",
				strings.Join(strings.FieldsFunc(name, func(r rune) bool { return strings.ContainsRune(",;| []", r) }), "+"))
		case p.Path != name && (p.Path == "" || strings.TrimSpace(p.Path) != p.Path):
			return forms
		case strings.TrimSpace(p.Path) != p.Path:
			return "the name begins or ends with a space: leave that out"
		}
		if why := WhyBadPath(p.Path, true /* allowStar */); why != "" {
			return why
		}
		if strings.Contains(p.Path, "*") {
			lists++
		}
	}
	switch {
	case len(e) > maxParts:
		return fmt.Sprintf("it has %d parts: use at most %d", len(e), maxParts)
	case lists > 1:
		return "only one part may have a *, as in event+seats.*"
	}
	return ""
}

// UniqueFieldWarning returns the warning for a unique field with a path that begins with "data.", or "". Such a path is
// not refused, because it is right for documents such as Stripe's events, which have a field named data.
func UniqueFieldWarning(name string) string {
	for _, p := range ParseUnique(name) {
		if inner, prefixed := strings.CutPrefix(p.Path, "data."); prefixed {
			return fmt.Sprintf("paths begin inside the data of POST /create, so %s matches only if that has another field named data: you probably mean %s", p.Path, inner)
		}
	}
	return ""
}
