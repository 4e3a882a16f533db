// This file checks the JSON that clients send.

package jsonbody

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
)

// JSONText returns b without a byte order mark (RFC 8259, section 8.1). If b is UTF-16, it returns a
// reason instead: words for the client, to follow a subject such as "the body".
func JSONText(b []byte) (text []byte, reason string) {
	// The first character of JSON is ASCII, so in UTF-16 it has a zero byte.
	if bytes.HasPrefix(b, []byte("\xff\xfe")) || bytes.HasPrefix(b, []byte("\xfe\xff")) || bytes.IndexByte(b[:min(len(b), 2)], 0) >= 0 {
		return nil, "is UTF-16: save it as UTF-8"
	}
	return bytes.TrimPrefix(b, []byte("\xef\xbb\xbf")), ""
}

// WhyBadJSON describes an error of jsontext for the client that sent the JSON.
func WhyBadJSON(err error) string {
	at, ok := errors.AsType[*jsontext.SyntacticError](err)
	switch {
	case !ok:
		return "is not valid JSON"
	case errors.Is(err, jsontext.ErrDuplicateName):
		return fmt.Sprintf("has the field %.40q twice: send it once", at.JSONPointer.LastToken())
	case errors.Is(err, io.ErrUnexpectedEOF):
		return "is not valid JSON: it ends too early"
	}
	return fmt.Sprintf("is not valid JSON: %v (at byte %d)", at.Err, at.ByteOffset)
}

// AppendString appends s as a JSON string. Bytes that are not UTF-8 become U+FFFD.
func AppendString[S ~string | ~[]byte](b []byte, s S) []byte {
	b, _ = jsontext.AppendQuote(b, s) // the error only reports that bytes were replaced
	return b
}
