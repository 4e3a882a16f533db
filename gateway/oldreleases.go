package gateway

import (
	"cmp"
	"mime"
	"net/http"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/rules"
)

// This file is for keys that a gateway of an older release has claimed.
// A retry must find them, although that release derives another namespace
// (whose key it is) or another fingerprint (the hash of the request):
//
//	release   what it does differently                            so a request has another
//	0.1.0     takes "bearer  t" and "Bearer t" for two callers    namespace
//	0.1.0     rounds numbers, and compares multipart by bytes     fingerprint
//	0.3.0     does not follow the paths of ignore into arrays     fingerprint

// addFormerNames makes the cluster also look for the key of c in a former namespace. It returns the
// fingerprint of the route, and those that older releases and configurations give the same request,
// in the order in which to try them.
func (g *Gateway) addFormerNames(x *exchange, c *fsm.Command) []fingerprinter {
	c.Level, c.FormerNamespace = fsm.SpellingLevel, x.otherNamespace() // a lower Level would get OUTDATED
	all := []fingerprinter{x.route.fingerprint}
	if x.route.ignoresInArrays {
		as030 := *x.route
		as030.ignoresInArrays = false
		all = append(all, as030.fingerprint)
		if !x.route.hasPreset() {
			c.FormerFingerprint = as030.fingerprint(x.r, x.body)
		}
	}
	if x.route.hasOwnFingerprint() || x.meant != x.r {
		// Every configuration can compute the plain fingerprint. So with that in the record, a retry
		// with the same bytes is found after any change of preset, canonical or ignore.
		all = append(all, plainRoute.fingerprint)
		if c.FormerFingerprint == nil {
			c.FormerFingerprint = plainRoute.fingerprint(x.r, x.body)
		}
	}
	if x.asSent != nil && x.asSent != x.route { // the route that a near miss had before the preset (nearmiss.go)
		all = append(all, x.asSent.fingerprint)
	}
	if x.route.Errors == errorsACP { // ACP (agents.go) has its own fingerprint, but the key may predate the setting
		withoutACP := *x.route
		withoutACP.Errors = ""
		all = append(all, withoutACP.fingerprint)
	}
	return append(all, x.route.formerFingerprint)
}

// otherNamespace returns the second namespace in which the cluster looks for the key of x, or "".
func (x *exchange) otherNamespace() string { return cmp.Or(x.earlier.namespace, x.formerNamespace) }

// formerNamespace returns the namespace of release 0.1.0, or "" if it is today's. values has a value for each
// source of the namespace, such as a header. 0.1.0 knows only one source, and hashes its value as it was sent.
func (list sources) formerNamespace(values []string) string {
	if i := onlyValue(values); i >= 0 && list[i].normalized(values[i]) != values[i] {
		return hashed(list[i].String(), values[i])
	}
	return ""
}

// formerFingerprint returns the fingerprint that release 0.1.0 would use. It never equals one of
// today, because only here does the input of the hash begin with a 0 byte.
func (rt *route) formerFingerprint(r *http.Request, body []byte) []byte {
	media, name, parameters := mediaType(r.Header)
	if name != "" {
		media = mime.FormatMediaType(name, parameters)
	}
	if isJSON(name) && (*rt.Canonical || len(rt.Ignore) > 0) {
		text, err := strip(body, rt.Ignore, false /* intoArrays */, json.JoinOptions(jsontext.AllowInvalidUTF8(false), jsontext.PreserveRawStrings(false)))
		if err == nil {
			text, err = jsontext.AppendFormat(nil, text, jsontext.ReorderRawObjects(true), jsontext.CanonicalizeRawFloats(true))
		}
		if err == nil {
			body = text
		}
	}
	return rules.NewDigest().Add([]byte(r.Method)).Add([]byte(r.URL.EscapedPath())).Add([]byte(sortedQuery(r.URL.RawQuery))).
		Add([]byte(media)).Add(body).Sum(nil)
}
