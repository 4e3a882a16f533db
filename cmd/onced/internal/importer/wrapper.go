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
// An order with its items looks alike, so only the records after it can tell. Without a format, the import refuses:
//
//   - a document that holds a collection, if it is the only record;
//   - a document with a long list, unless the next two records have none. Of a list's pages, only the last is short.

const unwrapAdvice = "If a field such as users holds the records, import the output of `jq -c '.users[]' FILE` (jq before 1.7 rounds long numbers). " +
	"For a map by id, or pandas, see docs/import.md#convert-your-data"

var errWrapper = errors.New("the first object seems to wrap the records. " + unwrapAdvice +
	". To store each object whole, as ONE resource, pass --format documents")

// pageWarning is for a first document with a long list that was not refused: a filter can shorten pages.
const pageWarning = "Warning: the first record has a long list of objects, like a page of a list API, but counts as ONE record. " +
	"If that is intended, --format documents silences this warning. Otherwise delete what this run has stored. " + unwrapAdvice

// longList is the usual size of a small page of a list API. Most orders have fewer items.
const longList = 10

// recordsToTell returns how many records it takes to tell that the first of them is no wrapper.
func recordsToTell(first []byte) int {
	switch {
	case !holdsCollection(asDocument(first)):
		return 1
	case !hasLongList(first):
		return 2
	}
	return 3
}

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
