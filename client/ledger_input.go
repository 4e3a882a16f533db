package client

import (
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
)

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
