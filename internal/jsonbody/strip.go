package jsonbody

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"strconv"
	"strings"
)

// StripFields returns a JSON value without the fields at these paths, such as sent_at or items.*.trace. An
// element of an array becomes null, so that the others keep their places. If intoArrays is false,
// paths lead only into objects, and * is a plain name, as in release 0.3.0.
func StripFields(value jsontext.Value, paths []string, intoArrays bool, options json.Options) (jsontext.Value, error) {
	// child removes the ignored parts of a field or an element. It returns nil if the whole is ignored.
	child := func(name string, v jsontext.Value) jsontext.Value {
		var inner []string // the rest of each path that leads into v
		for _, path := range paths {
			if path == name || intoArrays && path == "*" {
				return nil
			} else if rest, ok := strings.CutPrefix(path, name+"."); ok {
				inner = append(inner, rest)
			} else if rest, ok := strings.CutPrefix(path, "*."); ok && intoArrays {
				inner = append(inner, rest)
			}
		}
		v, _ = StripFields(v, inner, intoArrays, options) // it is valid, as the whole is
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
	case len(paths) > 0 && value.Kind() == '[' && intoArrays:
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
