package gateway

import (
	"cmp"
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// The input of a fingerprint's hash begins with one of these bytes. It says how the body is
// compared: as a whole, or part by part if it is multipart. Stored fingerprints depend on the
// values. In release 0.1.0 the input begins with a 0, so its fingerprints never equal these.
const (
	ofBody  = 2
	ofParts = 3
)

// fingerprint identifies a request: the same key with another fingerprint is refused. It is a hash
// of method, path, sorted query, media type and body.
//
// For the Go middleware, RequestFingerprint in package client does the same, but it always compares
// JSON byte by byte. testdata/spellings.json has test cases for both.
func (rt *route) fingerprint(r *http.Request, body []byte) []byte {
	kind := byte(ofBody)
	media, name, parameters := mediaType(r.Header)
	if name != "" {
		if sum, ok := rules.DigestOfParts(name, parameters["boundary"], body); ok {
			kind, body = ofParts, sum
			delete(parameters, "boundary")
		}
		if charset, ok := parameters["charset"]; ok {
			parameters["charset"] = strings.ToLower(charset)
		}
		media = cmp.Or(mime.FormatMediaType(name, parameters), media)
	}
	if rt.Errors == errorsACP && kind == ofBody { // in ACP bodies are JSON, and no header may make a retry another request
		media, name = "application/json", "application/json"
	}
	if isJSON(name) || rt.KeyField != "" { // a route that reads the key from the body expects JSON, whatever the type
		body = rt.content(body, true)
	}
	d := rules.NewDigest()
	_, _ = d.Write([]byte{kind})
	return d.Add([]byte(r.Method)).Add([]byte(r.URL.EscapedPath())).Add([]byte(sortedQuery(r.URL.RawQuery))).
		Add([]byte(media)).Add(body).Sum(nil)
}

// mediaType returns Content-Type as it was sent, and parsed. If it is malformed, name is "".
func mediaType(h http.Header) (sent, name string, parameters map[string]string) {
	sent = strings.Join(h.Values("Content-Type"), ", ")
	name, parameters, err := mime.ParseMediaType(sent)
	if err != nil {
		return sent, "", nil
	}
	return sent, name, parameters
}

// sortedQuery sorts the parameters of a query. It does not decode them, since we do not know how
// the upstream does that. Repeated parameters are sorted too: a=2&a=1 equals a=1&a=2.
func sortedQuery(raw string) string {
	parameters := strings.Split(raw, "&")
	slices.Sort(parameters)
	return strings.Join(parameters, "&")
}

// isJSON reports whether a media type, such as application/problem+json, is JSON.
func isJSON(media string) bool {
	return media == "application/json" || strings.HasSuffix(media, "+json")
}

// content returns what is compared with the body of a retry. By default that is the body itself.
// If the route sets "canonical" or "ignore", valid JSON is normalised first.
func (rt *route) content(body []byte, exact bool) []byte {
	if !*rt.Canonical && len(rt.Ignore) == 0 {
		return body
	}
	if c, err := rt.canonical(body, exact); err == nil {
		return c
	}
	return body
}

// canonical returns the JSON without the ignored fields, in one form for equal content. exact is
// false for the fingerprints of release 0.1.0: they round numbers, and invalid Unicode, such as
// half of a surrogate pair, is an error.
func (rt *route) canonical(body []byte, exact bool) ([]byte, error) {
	if exact {
		body, _ = wire.JSONText(body) // drops a byte order mark. UTF-16 fails below
	}
	body, err := strip(body, rt.Ignore, exact && rt.ignoresInArrays, json.JoinOptions(jsontext.AllowInvalidUTF8(exact), jsontext.PreserveRawStrings(exact)))
	switch {
	case err != nil:
		return nil, err
	case exact:
		return wire.AppendCanonical(nil, body, wire.Exact)
	}
	return jsontext.AppendFormat(nil, body, jsontext.ReorderRawObjects(true), jsontext.CanonicalizeRawFloats(true))
}

// strip returns a JSON value without the fields at these paths. An element of an array becomes null,
// so that the others keep their places. Without arrays, paths lead only into objects and * is a plain
// name, as in release 0.3.0.
func strip(value jsontext.Value, paths []string, arrays bool, options json.Options) (jsontext.Value, error) {
	// child removes the ignored parts of a field or an element. It returns nil if the whole is ignored.
	child := func(name string, v jsontext.Value) jsontext.Value {
		var inner []string
		for _, path := range paths {
			if path == name || arrays && path == "*" {
				return nil
			} else if rest, ok := strings.CutPrefix(path, name+"."); ok {
				inner = append(inner, rest)
			} else if rest, ok := strings.CutPrefix(path, "*."); ok && arrays {
				inner = append(inner, rest)
			}
		}
		v, _ = strip(v, inner, arrays, options) // it is valid, as the whole is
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
	case len(paths) > 0 && value.Kind() == '[' && arrays:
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

// intoArray matches a path that may lead into an array.
var intoArray = regexp.MustCompile(`(^|\.)(\d+|\*)(\.|$)`)

// sameWithin is the default of Settings.SameWithin.
const sameWithin = 10 * time.Minute

// same returns what the cluster needs to find duplicates, or nil if the route does not set "same".
// A duplicate is a request for the same purchase with another key, perhaps from a second tab. If
// the setting lists customer and order_id, a duplicate has the same values in these two fields
// as another request of the last 10 minutes.
func (rt *route) same(r *http.Request, body []byte) *fsm.Same {
	if len(rt.Same) == 0 {
		return nil
	}
	return &fsm.Same{
		Purchase: rt.purchase(r, body),
		Within:   min(cmp.Or(rt.SameWithin, sameWithin), rt.TTL).Milliseconds(),
		Refuse:   rt.SameThen == "refuse",
		Allow:    r.Header.Get(allowSameHeader),
	}
}

// queryPrefix begins an entry of Settings.Same that names a parameter of the query.
const queryPrefix = "query:"

// purchase returns the hash of method, path and the values that identify a purchase. It is nil if a
// field is missing, null or "": otherwise all guests, who have no customer number, would be one
// customer. It is also nil if the body is compressed, or is neither a form nor JSON in UTF-8. A
// metric counts the requests that are not compared for one of these reasons.
//
// A parameter of the query that is missing adds nothing to the hash. So /orders differs from
// /orders?dry_run, and its hash is the same as before query:dry_run was added to the setting. If the
// setting names only parameters, and all are missing, the hash is nil.
func (rt *route) purchase(r *http.Request, body []byte) []byte {
	d := rules.NewDigest().Add([]byte(r.Method)).Add([]byte(r.URL.EscapedPath()))
	found := false
	for _, path := range rt.Same {
		if parameter, ok := strings.CutPrefix(path, queryPrefix); ok {
			for name, value := range wire.Parameters(r.URL.RawQuery) {
				if name == parameter {
					d.Add([]byte(path)).Add([]byte(value))
					found = true
				}
			}
			continue
		}
		text, mistake := wire.JSONText(body)
		var value jsontext.Value
		switch {
		case r.Header.Get("Content-Encoding") != "":
		case isForm(r.Header, body):
			value = wire.FindFormField(body, path)
		case mistake == "":
			value = wire.FindField(text, path)
		}
		if wire.Blank(value) {
			return nil
		}
		content, err := wire.AppendCanonical(nil, value, wire.Exact)
		if err != nil {
			return nil
		}
		d.Add([]byte(path)).Add(content)
		found = true
	}
	if !found {
		return nil
	}
	return d.Sum(nil)
}

const formMedia = "application/x-www-form-urlencoded"

// isForm reports whether a body is a form. One that begins like JSON is not, whatever its type says:
// curl -d calls everything a form.
func isForm(h http.Header, body []byte) bool {
	_, media, _ := mediaType(h)
	text, mistake := wire.JSONText(body)
	kind := jsontext.Value(text).Kind()
	return media == formMedia && mistake == "" && kind != '{' && kind != '['
}
