package client

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"strconv"
	"strings"
)

// decodeExactly is json.Unmarshal, except that it rounds no integer in an any.
func decodeExactly(encoded []byte, v any) error {
	return jsonv2.Unmarshal(encoded, v, json.DefaultOptionsV1(), exactNumbers)
}

var exactNumbers = jsonv2.WithUnmarshalers(jsonv2.UnmarshalFromFunc(func(decoder *jsontext.Decoder, v *any) error {
	if decoder.PeekKind() != jsontext.KindNumber {
		return errors.ErrUnsupported // tells package json to decode the value in the usual way
	}
	text, err := decoder.ReadValue()
	if err == nil {
		*v, err = exactNumber(string(text))
	}
	return err
}))

// exactNumber returns a JSON number as a float64, unless that would change an integer:
//
//	42, 4.5, 1e30          float64
//	1234567890123456789    int64, as the nearest float64 is 1234567890123456768
//	18446744073709551615   uint64
//	18446744073709551617   json.Number
func exactNumber(text string) (any, error) {
	float, err := strconv.ParseFloat(text, 64)
	if strings.ContainsAny(text, ".eE") {
		return float, err
	}
	sameValue, sameDigits := strconv.FormatFloat(float, 'f', 0, 64) == text, strconv.FormatFloat(float, 'f', -1, 64) == text
	if sameValue && sameDigits {
		return float, nil
	}
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return n, nil
	}
	if n, err := strconv.ParseUint(text, 10, 64); err == nil {
		return n, nil
	}
	if sameDigits { // no integer type is this large, so it was written from a float64
		return float, nil
	}
	return json.Number(text), nil
}
