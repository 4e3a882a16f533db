package jsonbody

import (
	"bytes"
	"encoding/json/jsontext"
	"strconv"
	"strings"
	"sync"
)

// EachAt calls visit for each value at a path in a JSON object, except null, until visit returns an error. Dots lead
// into objects. A list on the way stands for each of its elements, unless the path has an index or * there:
//
//	path           {"tickets":[{"seat":"A1"},{"seat":"A2"}],"emails":["a","b"]}
//	tickets.seat   "A1" and "A2", as tickets.*.seat
//	tickets.0.seat "A1"
//	emails.*       "a" and "b"
//	emails         ["a","b"]
//
// A name may have dots itself, and no form hides another: in {"a.b":1,"a":{"b":2}}, the path a.b has 1 and 2.
// A last * also accepts one value in place of a list. A text that is no object has no values.
func EachAt(text jsontext.Value, path string, visit func(jsontext.Value) error) error {
	if text.Kind() != '{' {
		return nil
	}
	d := decoders.Get().(*jsontext.Decoder)
	defer decoders.Put(d)
	defer d.Reset(bytes.NewBuffer(nil)) // so that the pool does not keep text alive
	d.Reset(bytes.NewBuffer(text), jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true))
	return walker{d, visit}.descend(path)
}

var decoders = sync.Pool{New: func() any { return new(jsontext.Decoder) }}

// walker reads a text once, from its start to its end. Each method consumes the next value.
type walker struct {
	*jsontext.Decoder
	visit func(jsontext.Value) error
}

// descend visits what is at path in the next value.
func (w walker) descend(path string) error {
	switch kind := w.PeekKind(); {
	case kind == '{':
		return w.eachChild(func(int) error { return w.member(path) })
	case kind == '[':
		return w.eachChild(func(i int) error { return w.element(i, path) })
	case path == "*":
		return w.found()
	}
	return w.SkipValue()
}

// eachChild calls consume for each member of the next object, or each element of the next list.
func (w walker) eachChild(consume func(index int) error) error {
	_, err := w.ReadToken()
	for i := 0; err == nil && w.PeekKind() != '}' && w.PeekKind() != ']'; i++ {
		err = consume(i)
	}
	if err == nil {
		_, err = w.ReadToken()
	}
	return err
}

// member consumes a name and its value.
func (w walker) member(path string) error {
	token, err := w.ReadToken()
	if err != nil {
		return err
	}
	if step, _, _ := strings.Cut(path, "."); step == "*" {
		return w.follow(step, path)
	}
	return w.follow(token.String(), path)
}

func (w walker) element(index int, path string) error {
	switch step, _, _ := strings.Cut(path, "."); {
	case step == "*":
		return w.follow(step, path)
	case step != "" && strings.Trim(step, "0123456789") == "":
		return w.follow(strconv.Itoa(index), path)
	}
	return w.descend(path)
}

// follow consumes the value of a child with this name.
func (w walker) follow(name, path string) error {
	switch rest, ok := strings.CutPrefix(path, name); {
	case ok && rest == "":
		return w.found()
	case ok && rest[0] == '.':
		return w.descend(rest[1:])
	}
	return w.SkipValue()
}

func (w walker) found() error {
	value, err := w.ReadValue()
	if err != nil || value.Kind() == 'n' {
		return err
	}
	return w.visit(value)
}
