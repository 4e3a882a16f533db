package client

import (
	"bytes"
	"encoding"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// This file keeps JSON from changing a value unnoticed: it decodes numbers exactly, and refuses what JSON would garble.

// decodeExactly is json.Unmarshal, except that it rounds no integer in an any, or in a named one such as driver.Value.
func decodeExactly(encoded []byte, v any) error {
	return jsonv2.Unmarshal(encoded, v, json.DefaultOptionsV1(), exactNumbers)
}

// exactNumbers gets a pointer to each value of any type. A function for *any would miss the named ones.
var exactNumbers = jsonv2.WithUnmarshalers(jsonv2.UnmarshalFromFunc(func(decoder *jsontext.Decoder, pointer any) error {
	v := reflect.ValueOf(pointer).Elem()
	if v.Kind() != reflect.Interface || v.Type().NumMethod() > 0 || decoder.PeekKind() != jsontext.KindNumber {
		return errors.ErrUnsupported // tells package json to decode the value in the usual way
	}
	text, err := decoder.ReadValue()
	if err != nil {
		return err
	}
	number, err := exactNumber(string(text))
	v.Set(reflect.ValueOf(number))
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

// checkData refuses data of CreateResource whose JSON, encoded, is not what its caller meant to store.
func checkData(data any, encoded []byte, hasKey bool) error {
	var reason string
	_, isReader := data.(io.Reader)
	_, isMarshalerTo := data.(jsonv2.MarshalerTo)
	switch value := reflect.Indirect(reflect.ValueOf(data)); {
	case !hasKey && isRequestBody(encoded):
		reason = "is a whole request body, whose idempotencyKey is not used as the key, so each retry would create " +
			"another resource: call CreateResource(ctx, body.Data, client.CreateOptions{Key: body.IdempotencyKey})"
	case replacesBytes(data, encoded):
		reason = "has text that is not UTF-8, whose invalid bytes would be lost: convert the text to UTF-8, or put binary data into a []byte"
	case data == nil || isMarshalerTo || hasEncoder(reflect.TypeOf(data)): // its author has chosen its JSON
		return nil
	case isReader: // io.NopCloser encodes as {"Reader":{}}
		reason = "is an io.Reader, which would not be read: read it, and pass its JSON as a json.RawMessage"
	case string(encoded) == "{}" && value.Kind() == reflect.Struct && hidesAllFields(value.Type()):
		reason = "has no exported fields, and would be stored as {}: export its fields, or pass a json.RawMessage"
	case encoded[0] == '"' && holdsJSON(value):
		reason = "holds JSON, which would be stored as a base64 string: pass a json.RawMessage"
	default:
		return nil
	}
	return newError(ErrBadRequest, fmt.Sprintf("the data (%T) %s", data, reason))
}

// replacesBytes reports whether encoded has U+FFFD in place of bytes of data that are not UTF-8.
func replacesBytes(data any, encoded []byte) bool {
	_, sentAsItIs := data.(json.RawMessage) // the node checks it
	if sentAsItIs || !bytes.Contains(encoded, []byte("\ufffd")) && !bytes.Contains(encoded, []byte(`\ufffd`)) {
		return false
	}
	return jsonv2.MarshalWrite(io.Discard, data, json.DefaultOptionsV1(), jsontext.AllowInvalidUTF8(false)) != nil
}

// checkResult refuses a result type of which JSON would keep nothing: a struct without exported fields, or
// a collection of such structs.
func checkResult(result reflect.Type) error {
	holders := []reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map}
	var seen []reflect.Type // a type can hold itself, as type tree map[string]tree does
	t := result
	for slices.Contains(holders, t.Kind()) && !choosesJSON(t) && !slices.Contains(seen, t) {
		seen, t = append(seen, t), t.Elem()
	}
	if t.Kind() != reflect.Struct || !hidesAllFields(t) || choosesJSON(t) || isProtobuf(t) { // emptypb.Empty has only caches
		return nil
	}
	return newError(ErrBadRequest, fmt.Sprintf("the result (%v) would be recorded empty, as %v has no exported fields: "+
		"export them, or use Client.Do for work without a result", result, t))
}

func choosesJSON(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return hasEncoder(pointer) || pointer.Implements(reflect.TypeFor[jsonv2.MarshalerTo]()) || pointer.Implements(reflect.TypeFor[encoding.TextAppender]())
}

func isProtobuf(t reflect.Type) bool {
	_, ok := reflect.PointerTo(t).MethodByName("ProtoReflect")
	return ok
}

func hidesAllFields(t reflect.Type) bool {
	return t.NumField() > 0 && !slices.ContainsFunc(reflect.VisibleFields(t), reflect.StructField.IsExported)
}

// holdsJSON reports whether v is a slice of bytes with a JSON object or array.
func holdsJSON(v reflect.Value) bool {
	if v.Kind() != reflect.Slice || v.Type().Elem().Kind() != reflect.Uint8 {
		return false
	}
	text := bytes.TrimSpace(v.Bytes())
	return json.Valid(text) && (text[0] == '{' || text[0] == '[')
}

// isRequestBody reports whether encoded has exactly the members of the body of POST /create.
func isRequestBody(encoded []byte) bool {
	if !bytes.Contains(encoded, []byte(`"idempotencyKey"`)) { // spares most creates the decoding
		return false
	}
	var members map[string]json.RawMessage
	err := json.Unmarshal(encoded, &members)
	delete(members, "fingerprint") // these two are optional
	delete(members, "ttl")
	return err == nil && len(members) == 2 && members["idempotencyKey"] != nil && members["data"] != nil
}

// checkTexts refuses texts of a claim that are not UTF-8. JSON would replace each invalid byte with U+FFFD,
// so "M\xfcller" and "M\xf6ller" would match.
func checkTexts(o *ClaimOptions) error {
	texts := []string{o.Fingerprint, o.AttemptID}
	if o.Same != nil {
		texts = append(texts, o.Same.Purchase)
	}
	for _, text := range texts {
		if !utf8.ValidString(text) {
			return newError(ErrBadRequest, fmt.Sprintf("Fingerprint, AttemptID or Same.Purchase is %.40q, which is not UTF-8: encode it as hex. "+
				"To match a record that has the value already, pass string([]rune(value))", text))
		}
	}
	return nil
}

// storedInput is the JSON that the ledger stores, and from which Charge and Book get their input.
type storedInput struct {
	json    string
	warning string // about a change that JSON makes, and that is allowed
}

// encodeInput refuses an input that comes back changed from JSON: order{Amount: 4200, discount: 200}
// would be charged 4200, and not 4000. A field that its author has left out with json:"-" gets only a warning.
func encodeInput[In any](in In) (storedInput, error) {
	value := reflect.ValueOf([1]In{in}).Index(0) // it has the type In, and no address, as in json.Marshal(in)
	encoded, decoded, err := throughJSON(value)
	if err != nil {
		return storedInput{}, fmt.Errorf("the input cannot be stored as JSON, and nothing was charged: %w", err)
	}
	stored := storedInput{json: string(encoded)}
	if path, changed := changedByJSON(value, decoded, countOmitted); changed {
		stored.warning = fmt.Sprintf(`JSON changes input%s before Charge and Book get it: a field with the tag json:"-" is empty there`, path)
		if path, changed = changedByJSON(value, decoded, !countOmitted); changed {
			return storedInput{}, fmt.Errorf(`JSON would change input%s, so nothing was charged: use exported fields, concrete types, text in UTF-8, and a MarshalJSON that has a value receiver and is not inherited. If Charge and Book do not need a field, tag it json:"-"`, path)
		}
	}
	return stored, nil
}

const countOmitted = true // for changedByJSON

// throughJSON encodes a value, and decodes it into a new one of the same type.
func throughJSON(value reflect.Value) (encoded []byte, decoded reflect.Value, err error) {
	decoded = reflect.New(value.Type())
	if encoded, err = json.Marshal(value.Interface()); err == nil {
		err = decodeExactly(encoded, decoded.Interface())
	}
	return encoded, decoded.Elem(), err
}

// changedByJSON compares a value with what came back from its JSON, and returns the path of the first
// difference, such as ".Items[2].price". Fields with the tag json:"-" count only withOmitted.
//
// These are no differences: an empty slice or map for nil, a float64 for an equal integer, a map for a
// struct inside an interface, and whatever a type with its own encoding, such as time.Time, leaves out.
func changedByJSON(before, after reflect.Value, withOmitted bool) (path string, changed bool) {
	if before.Kind() != reflect.Interface && before.Kind() != reflect.Pointer && encodesItself(before) {
		return "", after.IsZero() && !before.IsZero() && !sameJSON(before, after) // the enclosing struct has left it out
	}
	switch before.Kind() {
	case reflect.Pointer, reflect.Interface:
		if before.IsNil() || after.IsNil() { // a nil slice in an interface comes back as a nil interface
			return "", !after.IsNil() || !before.IsNil() && !before.Elem().IsZero()
		}
		if before, after = before.Elem(), after.Elem(); before.Type() != after.Type() {
			if encodesItself(reflect.Indirect(before)) { // such a type need not be able to decode
				return "", false
			}
			var err error
			if _, after, err = throughJSON(before); err != nil {
				return "", true
			}
		}
		return changedByJSON(before, after, withOmitted)
	case reflect.Struct:
		generated := isProtobuf(before.Type()) // protobuf keeps caches in its messages
		for i := range before.NumField() {
			field := before.Type().Field(i)
			omitted := field.Tag.Get("json") == "-"
			if generated && !field.IsExported() || omitted && !withOmitted {
				continue
			}
			if !field.IsExported() && !field.Anonymous || omitted {
				changed = !before.Field(i).IsZero() && after.Field(i).IsZero()
			} else {
				path, changed = changedByJSON(before.Field(i), after.Field(i), withOmitted)
			}
			if changed {
				return "." + field.Name + path, true
			}
		}
		return "", false
	case reflect.Slice, reflect.Array:
		for i := range min(before.Len(), after.Len()) {
			if path, changed := changedByJSON(before.Index(i), after.Index(i), withOmitted); changed {
				return fmt.Sprintf("[%d]%s", i, path), true
			}
		}
		return "", before.Len() != after.Len()
	case reflect.Map:
		for key, value := range before.Seq2() {
			if back := after.MapIndex(key); back.IsValid() {
				path, changed = changedByJSON(value, back, withOmitted)
			} else {
				changed = !hasEncoder(key.Type())
			}
			if changed {
				return fmt.Sprintf("[%#v]%s", key, path), true
			}
		}
		return "", false
	case reflect.Func:
		return "", !before.IsNil()
	}
	return "", !before.Equal(after)
}

// encodesItself reports whether json.Marshal leaves the value to a method that was written for its type.
// A method with a pointer receiver is called only for a value that has an address. And
// struct{ time.Time; Amount int } inherits a method that knows nothing of Amount.
func encodesItself(value reflect.Value) bool {
	if !value.IsValid() {
		return false
	}
	t := value.Type()
	if t.Kind() == reflect.Struct {
		for field := range t.Fields() {
			if field.Anonymous && (hasEncoder(field.Type) || hasEncoder(reflect.PointerTo(field.Type))) {
				return false
			}
		}
	}
	return hasEncoder(t) || value.CanAddr() && hasEncoder(reflect.PointerTo(t))
}

func hasEncoder(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}

// sameJSON reports whether two values of one type have the same encoding, as all forms of a zero have.
func sameJSON(a, b reflect.Value) bool {
	if !a.CanInterface() {
		return false
	}
	encode := func(value reflect.Value) string {
		pointer := reflect.New(value.Type())
		pointer.Elem().Set(value)
		encoded, _ := json.Marshal(pointer.Interface()) // after an error it is empty, and so differs
		return string(encoded)
	}
	return encode(a) == encode(b)
}
