package identity

import (
	"strings"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/rules"
	"github.com/onced/onced/wire"
)

// Purchase identifies what a request buys, so that the cluster finds a duplicate: the same purchase under
// another key in the same namespace, as from a second tab. The setting same names its values.
//
// It is the hash of method, path and the values that identify a purchase. It is nil if a
// field is missing, null or "": otherwise all guests, who have no customer number, would be one
// customer. It is also nil if the body is compressed, or is neither a form nor JSON in UTF-8. A
// metric counts the requests that are not compared for one of these reasons.
//
// Unlike a field, a query parameter may be missing: it then adds nothing to the hash. So adding
// query:dry_run to the setting changes the hash of /orders?dry_run, but not that of /orders.
// If the setting names only parameters, and all are missing, the hash is nil.
func (id *Identity) Purchase(body []byte) []byte {
	r := id.Meant
	d := rules.NewDigest().Add([]byte(r.Method)).Add([]byte(r.URL.EscapedPath()))
	found := false
	for _, path := range id.Route.Same {
		if parameter, ok := strings.CutPrefix(path, config.QueryPrefix); ok {
			for name, value := range wire.Parameters(r.URL.RawQuery) {
				if name == parameter {
					d.Add([]byte(path)).Add([]byte(value))
					found = true
				}
			}
			continue
		}
		text, flaw := wire.JSONText(body)
		var value jsontext.Value
		switch {
		case r.Header.Get("Content-Encoding") != "": // compressed, so value stays blank
		case isForm(r.Header, body):
			value = wire.FindFormField(body, path)
		case flaw == "": // JSON in UTF-8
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
