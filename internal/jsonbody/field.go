package jsonbody

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"iter"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// The settings same, ignore, key-field and caller-id name fields by a path. Dots lead into
// objects and arrays, a number is a place in an array, and * stands for all places:
//
//	path          {"order":{"id":7},"items":[{"sku":"a"},{"sku":"b"}]}   the same as a form
//	order.id      7                                                      order[id]=7
//	items.0.sku   "a"                                                    items[0][sku]=a
//	items.*.sku   ["a","b"]                                              items[0][sku]=a&items[1][sku]=b
//
// This needs no quotes in a YAML list, unlike items[0].sku.

// FindField returns the value at a path in a JSON text, or nil. If one of the values for a * is
// Blank, it returns nil. For a.b it first looks for b inside a, and then for a field named "a.b".
func FindField(text jsontext.Value, path string) jsontext.Value {
	names, values := childrenOf(text, path)
	name, rest, deeper := strings.Cut(path, ".")
	descend := func(v jsontext.Value) jsontext.Value {
		if deeper {
			return FindField(v, rest)
		}
		return v
	}
	if i := slices.Index(names, name); i >= 0 {
		if found := descend(values[i]); found != nil { // otherwise the loop below tries names with dots
			return found
		}
	} else if name == "*" {
		for i := range values {
			if values[i] = descend(values[i]); Blank(values[i]) {
				return nil
			}
		}
		return listOf(values)
	}
	for i, dotted := range names { // a name may have dots itself, such as @odata.id
		if dotted == path {
			return values[i]
		}
		if rest, ok := strings.CutPrefix(path, dotted+"."); ok && dotted != name { // name itself was tried above
			return FindField(values[i], rest)
		}
	}
	return nil
}

// childrenOf returns the fields of an object, sorted by name, or the elements of an array, whose
// names are "0", "1" and so on. Any other value has none, nor has invalid JSON. It skips those that path
// cannot lead into: an array of 1 MiB can have 500,000 elements.
func childrenOf(text jsontext.Value, path string) (names []string, values []jsontext.Value) {
	kind := text.Kind()
	duplicates, invalidUTF8 := jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)
	if kind != '[' && kind != '{' || !text.IsValid(duplicates, invalidUTF8) {
		return nil, nil
	}
	wanted := func(name string) bool { return strings.HasPrefix(path, "*") || strings.HasPrefix(path, name) }
	d, fields := jsontext.NewDecoder(bytes.NewBuffer(text), duplicates, invalidUTF8), map[string]jsontext.Value{}
	_, _ = d.ReadToken() // the opening bracket. text is valid, so no read fails
	for i := 0; kind == '[' && d.PeekKind() != ']'; i++ {
		if value, _ := d.ReadValue(); wanted(strconv.Itoa(i)) {
			names, values = append(names, strconv.Itoa(i)), append(values, value.Clone())
		}
	}
	for d.PeekKind() == '"' {
		token, _ := d.ReadToken()
		name := token.String()
		if value, _ := d.ReadValue(); wanted(name) {
			fields[name] = value.Clone() // of two fields with one name, the last counts
		}
	}
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		names, values = append(names, name), append(values, fields[name])
	}
	return names, values
}

// listOf returns the values as a JSON array, or nil if there are none.
func listOf(values []jsontext.Value) (list jsontext.Value) {
	for _, v := range values {
		list = append(append(list, ','), v...) // the first comma becomes the [
	}
	if list == nil {
		return nil
	}
	list[0] = '['
	return append(list, ']')
}

// Blank reports whether a value is missing, null or "".
func Blank(v jsontext.Value) bool { return len(v) == 0 || v.Kind() == 'n' || string(v) == `""` }

// Parameters yields the decoded names and values of a query or a form. Unlike url.ParseQuery it
// drops none. A name or value that does not decode to valid UTF-8 stays as it was sent.
func Parameters(encoded string) iter.Seq2[string, string] {
	decode := func(s string) string {
		if plain, err := url.QueryUnescape(s); err == nil && utf8.ValidString(plain) {
			return plain
		}
		return s
	}
	return func(yield func(name, value string) bool) {
		for pair := range strings.SplitSeq(encoded, "&") {
			if name, value, _ := strings.Cut(pair, "="); pair != "" && !yield(decode(name), decode(value)) {
				return
			}
		}
	}
}

var bracketsToDots = strings.NewReplacer("[", ".", "]", "")

// FindFormField is FindField for a body of the type application/x-www-form-urlencoded. A single
// value is returned as a JSON string. If the path has several, or leads to fields such as order[id]
// and order[note], the result is an array of names and values: ["order.id","7","order.note","x"]. As
// in FindField, the result is nil if a value for a * is blank.
func FindFormField(form []byte, path string) jsontext.Value {
	type pair struct{ name, value string }
	var found []pair
	steps := strings.Split(path, ".")
	matches := func(step, given string) bool { return step == given || step == "*" }
	for name, value := range Parameters(string(form)) {
		name = bracketsToDots.Replace(name)              // items[0][sku] becomes items.0.sku
		given := strings.SplitN(name, ".", len(steps)+1) // one more than steps if the name goes deeper than the path
		if len(given) < len(steps) || !slices.EqualFunc(steps, given[:len(steps)], matches) {
			continue
		}
		// A name that has as many steps as the path, but differs from it, has matched by a *.
		blankForStar := value == "" && name != path && len(given) == len(steps)
		if blankForStar || !utf8.ValidString(name+value) {
			return nil
		}
		found = append(found, pair{name, value})
	}
	if len(found) == 1 && found[0].name == path {
		return AppendString(nil, found[0].value)
	}
	slices.SortStableFunc(found, func(a, b pair) int { return strings.Compare(a.name, b.name) })
	var values []jsontext.Value
	for _, p := range found {
		values = append(values, AppendString(nil, p.name), AppendString(nil, p.value))
	}
	return listOf(values)
}

// spellings rewrite other notations (JSONPath, jq, JSON Pointer, forms) into a path, in this order.
// They only serve to suggest the right path in WhyBadPath.
var spellings = []struct {
	from *regexp.Regexp
	to   string
}{
	{regexp.MustCompile(`^(?:body|json|form):`), ""},
	{regexp.MustCompile(`^(?:\$?\.|\$(\[)|#?/)`), "$1"},     // $.a, .a, $['a'], /a
	{regexp.MustCompile(`\.?\[\s*\*?\s*\]`), ".*"},          // a[], a[*], a.[]
	{regexp.MustCompile(`(.)\.?\[([^\[\]]+)\]`), "$1.$2"},   // a[0], a['b']
	{regexp.MustCompile(`(.)\.?\[([^\[\]]+)\]`), "$1.$2"},   // again, for a[0][b]
	{regexp.MustCompile(`\.#(\.|$)`), ".*$1"},               // a.#.b
	{regexp.MustCompile("[\\[\\]{}\"'`“”„‘’‚«»]|\\?$"), ""}, // stray brackets and quotes, as in [a, b]
	{regexp.MustCompile(`->>?`), "."},
	{regexp.MustCompile(`\.{2,}`), "."},
	{regexp.MustCompile(`^\.|\.$`), ""},
}

// MayBeOneName reports whether the only fault that WhyBadPath finds in a path is its spaces. "email phone"
// is probably a list, but "first name" can be a field, and has no other spelling.
func MayBeOneName(path string) bool {
	return strings.Contains(path, " ") && WhyBadPath(strings.ReplaceAll(path, " ", "_"), false) == ""
}

// WhyBadPath says why a path would not find the field that its author meant, and what to write. It
// returns "" if the path is right. allowStar says whether the setting can take the values of a *.
func WhyBadPath(path string, allowStar bool) string {
	meant := path
	if strings.HasPrefix(path, "/") || strings.HasPrefix(path, "#/") {
		meant = strings.ReplaceAll(meant, "/", ".")
		meant = strings.TrimPrefix(meant, "#")
	}
	for _, s := range spellings {
		meant = s.from.ReplaceAllString(meant, s.to)
	}
	switch {
	case notInBody.MatchString(path):
		return "it is read as the name of a body field: only body fields are supported here"
	case hasPattern.MatchString(path):
		return "a path has no filters, ranges or patterns: use full names, array indexes from 0 and *, as in items.0.sku or items.*.sku"
	case !allowStar && slices.Contains(strings.Split(meant, "."), "*"):
		return fmt.Sprintf("it must select a single value: use an array index, as in %s", strings.ReplaceAll(meant, "*", "0"))
	case severalNames.MatchString(meant):
		return "it is taken as a single name: for a list write " + separators.ReplaceAllString(meant, ",")
	case meant != path && meant != "":
		return "no field has that name: write " + meant
	case meant == "":
		return "it names no field"
	}
	return ""
}

var (
	// severalNames matches a list that lacks its commas. A name such as "Order ID" does not match.
	severalNames = regexp.MustCompile(`^[a-z][\w.*]*(?:(?: *[;|] *| +)[a-z][\w.*]*)+$`)
	separators   = regexp.MustCompile(`[;| ]+`)
	notInBody    = regexp.MustCompile(`^(?:headers?|cookie|path|query):`)                      // such as header:X-Id
	hasPattern   = regexp.MustCompile(`\[(?:\?|-\d|\d*:)|\.-\d|\*\*|[^.\[]\*|\*[^.\]]|\$\.\.`) // such as a[?(…)], a[-1], a[0:2], ** or id*
)

// TextOf returns the text of a JSON string, or the digits of a number. It is "" for any other value.
func TextOf(value jsontext.Value) string {
	switch value.Kind() {
	case '"':
		if text, err := jsontext.AppendUnquote(nil, value); err == nil {
			return string(text)
		}
		return string(value) // unquoting would make different invalid texts equal
	case '0': // any number
		return string(value)
	}
	return ""
}

// StripFields returns a JSON value without the fields at these paths, such as sent_at or items.*.trace. An
// element of an array becomes null, so that the others keep their places. If intoArrays is false,
// paths lead only into objects, and * is a plain name, as in release 0.3.0.
func StripFields(value jsontext.Value, paths []string, intoArrays bool, options json.Options) (jsontext.Value, error) {
	// child removes the ignored parts of a field or an element. It returns nil if the whole is ignored.
	child := func(name string, v jsontext.Value) jsontext.Value {
		var inner []string // the rest of each path that leads into v
		for _, path := range paths {
			if path == name || intoArrays && path == "*" {
				return nil
			} else if rest, ok := strings.CutPrefix(path, name+"."); ok {
				inner = append(inner, rest)
			} else if rest, ok := strings.CutPrefix(path, "*."); ok && intoArrays {
				inner = append(inner, rest)
			}
		}
		v, _ = StripFields(v, inner, intoArrays, options) // it is valid, as the whole is
		return v
	}
	switch {
	case len(paths) > 0 && value.Kind() == '{':
		var fields map[string]jsontext.Value
		if err := json.Unmarshal(value, &fields, options); err != nil {
			return nil, err
		}
		for name, field := range fields {
			if fields[name] = child(name, field); fields[name] == nil {
				delete(fields, name)
			}
		}
		return json.Marshal(fields, options)
	case len(paths) > 0 && value.Kind() == '[' && intoArrays:
		var elements []jsontext.Value
		if err := json.Unmarshal(value, &elements, options); err != nil {
			return nil, err
		}
		for i, element := range elements {
			elements[i] = child(strconv.Itoa(i), element) // nil is written as null
		}
		return json.Marshal(elements, options)
	}
	return value, nil
}
