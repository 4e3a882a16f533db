package client

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"reflect"
	"slices"
	"unicode/utf8"
)

// checkData looks for data of CreateResource that is not what its caller meant to store. encoded is its
// JSON. Only a reader of which nothing would be stored is refused. The other values may be intended.
func (c *Client) checkData(data any, encoded []byte, hasKey bool) error {
	empty := string(encoded) == "{}"
	_, isReader := data.(io.Reader)
	switch value := reflect.Indirect(reflect.ValueOf(data)); {
	case empty && isReader:
		return newError(ErrBadRequest, fmt.Sprintf("data is an io.Reader (%T), which would be stored as {}: read it, and pass its JSON as a json.RawMessage", data))
	case isReader: // such as io.NopCloser, which encodes as {"Reader":{}}
		c.warnOnce("onced: CreateResource got an io.Reader, and does not read it: to store its content, pass that as a json.RawMessage", data)
	case empty && value.Kind() == reflect.Struct && hidesAllFields(value.Type()):
		c.warnOnce("onced: CreateResource got a struct without exported fields, which is stored as {}: export its fields, or pass a json.RawMessage", data)
	case encoded[0] == '"' && holdsJSON(value):
		c.warnOnce("onced: CreateResource got JSON in a []byte, which is stored as a base64 string that --unique does not check: pass a json.RawMessage", data)
	case !hasKey && isRequestBody(encoded):
		c.warnOnce("onced: CreateResource got a whole request body as its data. Its idempotencyKey is not used as the key, so each retry creates "+
			"another resource: call CreateResource(ctx, body.Data, client.CreateOptions{Key: body.IdempotencyKey})", data)
	}
	return nil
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
	delete(members, "fingerprint") // optional
	return err == nil && len(members) == 2 && members["idempotencyKey"] != nil && members["data"] != nil
}

// warnOfBytes warns of texts of a claim that are not UTF-8. JSON replaces each invalid byte with U+FFFD, so
// "\xc8" (200) and "\xfa" (250) match. They are still sent that way: in another encoding, a retry would
// not match the record that an earlier release has stored.
func (c *Client) warnOfBytes(o *ClaimOptions) {
	check := func(option, text string) {
		if !utf8.ValidString(text) {
			c.warnOnce("onced: "+option+" is not UTF-8. Its invalid bytes are replaced, so different values can count as the same: encode it as hex", text)
		}
	}
	check("Fingerprint", o.Fingerprint)
	check("AttemptID", o.AttemptID)
	if o.Same != nil {
		check("Same.Purchase", o.Same.Purchase)
	}
}

func (c *Client) warnOnce(message string, data any) {
	if _, repeated := c.warned.LoadOrStore(message, true); !repeated {
		slog.Warn(message, "type", fmt.Sprintf("%T", data))
	}
}
