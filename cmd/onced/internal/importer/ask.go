package importer

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"

	"github.com/onced/onced/internal/protocol"
)

// This file refuses an input that needs a flag, at its first object. Only the user knows what the records are, and whether
// two files are the same input. Each refusal also names the flags that give the keys of an import that ran without them.

var errNoKeyPrefix = errors.New("documents need --key-prefix, so that equal records of two inputs are both stored. " +
	"Give each input a name of its own, as in --key-prefix sales-monday: and use it again for a repeat. " +
	"To repeat an import that ran without a prefix, pass --key-prefix " + defaultPrefix + " (with the colon)")

// missingFlag returns an error if the input whose first object is text needs --format or --key-prefix.
func (i Import) missingFlag(text []byte, isLast func() bool) error {
	whole, repeat := "--format documents", "--format documents"
	if i.KeyPrefix == "" {
		whole, repeat = whole+" --key-prefix NAME-OF-THIS-INPUT", repeat+" --key-prefix "+defaultPrefix
	}
	var doubt string
	switch found, fields := shapeOf(text); {
	case i.Format != Unstated:
	case found.format == Export:
		doubt = "has the fields " + found.fields + ", like an export. To store only its data, under a new id, pass --format export"
		if fields[protocol.ResourceExpires] == nil { // an import without --format stored such an object whole
			repeat = "--format export"
		}
	case fields["idempotencyKey"] != nil && fields["data"] != nil:
		doubt = "has the fields idempotencyKey and data, like a request body. To store its data under that key, pass --format bodies"
		if found != body {
			doubt += ", and remove all other fields but fingerprint, ttl, replaces and expires_in"
		} else if count(fields, bodyOptions...) == 0 {
			repeat = "--format bodies"
		}
	case mayWrapRecords(text, isLast):
		doubt = "may wrap the records. If a field such as users holds them, import the output of `jq -c '.users[]' FILE` (see docs/import.md#convert-your-data)"
	}
	if doubt != "" {
		return fmt.Errorf("--format is missing, and the first object %s. To store each object whole, as one resource, pass %s. "+
			"To repeat an import that ran without --format, add only this to its command: %s", doubt, whole, repeat)
	}
	if i.KeyPrefix == "" && (i.Format == Unstated || i.Format == Documents) {
		return errNoKeyPrefix
	}
	return nil
}

// longList is the size of a small page of a list API.
const longList = 10

// mayWrapRecords reports whether the first object has a long list of objects, as a page does. If it is the only
// record, as {"users":[…]} or {"u1":{…},"u2":{…}} would be, then any long list or nested object counts.
func mayWrapRecords(text []byte, isLast func() bool) bool {
	d, nests := jsontext.NewDecoder(bytes.NewBuffer(text), onlySyntax...), false
	for {
		within, read := d.StackIndex(d.StackDepth())
		isObject, inLongList := d.StackDepth() > 0 && d.PeekKind() == '{', within == '[' && read+1 >= longList && d.PeekKind() != ']'
		if isObject && inLongList {
			return true
		}
		nests = nests || isObject || inLongList
		if _, err := d.ReadToken(); err != nil {
			return nests && isLast()
		}
	}
}
