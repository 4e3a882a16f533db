package importer

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"maps"
	"slices"
)

// This file recognises a document that may wrap the records that the user means, as {"users":[{…},{…}]} does.
// An order with its items looks alike, so the import refuses both unless it is given the format.

const unwrapAdvice = "If a field such as users holds the records, import the output of `jq -c '.users[]' FILE` (jq before 1.7 rounds long numbers). " +
	"For a map by id, or pandas, see docs/import.md#convert-your-data"

var errWrapper = errors.New("nothing was imported: the first object seems to wrap the records. " + unwrapAdvice +
	". To store each object whole, as ONE resource, pass --format documents")

// longList is the usual size of a small page of a list API. Most orders have fewer items.
const longList = 10

// asDocument returns the fields of text, or nil unless it is an object of the format Documents.
func asDocument(text []byte) map[string]any {
	var fields map[string]any
	if found, _ := shapeOf(text); found == document {
		_ = json.Unmarshal(text, &fields) // the parser reports bad records
	}
	return fields
}

// holdsCollection reports whether value has, at any depth, a long list, or a list or object whose parts are all
// lists and objects, or that has many of those: [{…}], {"u1":{…},"u2":{…}} or {"email":[…],"age":[…]}.
func holdsCollection(value any) bool {
	parts, isList := value.([]any)
	if fields, ok := value.(map[string]any); ok {
		parts = slices.Collect(maps.Values(fields))
	}
	nested := 0
	for _, part := range parts {
		switch part.(type) {
		case []any, map[string]any:
			nested++
		}
	}
	return isList && len(parts) >= longList || nested >= longList || nested > 0 && nested == len(parts) || slices.ContainsFunc(parts, holdsCollection)
}

// hasLongList reports whether a list at any depth has an object as its tenth item, or as a later one.
func hasLongList(text []byte) bool {
	d := jsontext.NewDecoder(bytes.NewBuffer(text), onlySyntax...)
	for {
		if within, read := d.StackIndex(d.StackDepth()); within == '[' && read+1 >= longList && d.PeekKind() == '{' {
			return true
		}
		if _, err := d.ReadToken(); err != nil {
			return false
		}
	}
}
