package jsonbody

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"slices"
	"sync"
)

// EachMember parses a JSON object in one pass, and calls visit for each member: with its value as it was sent, and
// in the canonical form, which is valid only during the call. It returns false, perhaps after some calls,
// unless object is valid JSON in valid Unicode, and is nested at most maxDepth levels deep.
func EachMember(object []byte, maxDepth int, visit func(name string, sent, canonical []byte)) bool {
	c := canonicalizers.Get().(*canonicalizer)
	defer canonicalizers.Put(c)
	return jsontext.Value(object).Kind() == '{' && c.run(object, maxDepth, visit)
}

// canonicalizer writes what jsontext.AppendFormat writes with ReorderRawObjects. That function reads its input twice,
// and a caller that needs the members would read it a third time.
type canonicalizer struct {
	decoder      jsontext.Decoder
	in           []byte
	out, scratch []byte
	members      []member // of the objects that are still open, the outermost first
}

var canonicalizers = sync.Pool{New: func() any { return new(canonicalizer) }}

type member struct {
	name     []byte // without quotes and escapes
	from, to int    // its place in out, with a comma at its end
}

type visitor func(name string, sent, canonical []byte)

// run puts the canonical form of in into c.out. Like the methods below, it reports whether the input is valid. visit may be nil.
func (c *canonicalizer) run(in []byte, maxDepth int, visit visitor) bool {
	c.decoder.Reset(bytes.NewBuffer(in), jsontext.AllowDuplicateNames(true)) // sorting finds them for less
	c.in, c.out, c.members = in, c.out[:0], c.members[:0]
	return c.value(maxDepth, visit) && len(bytes.TrimLeft(in[c.decoder.InputOffset():], " \t\r\n")) == 0
}

func (c *canonicalizer) value(maxDepth int, visit visitor) bool {
	switch c.decoder.PeekKind() {
	case '{':
		return maxDepth > 0 && c.open('{') && c.object(maxDepth-1, visit) && c.close('}')
	case '[':
		return maxDepth > 0 && c.open('[') && c.array(maxDepth-1) && c.close(']')
	}
	_, ok := c.scalar()
	return ok
}

func (c *canonicalizer) open(bracket byte) bool {
	c.out = append(c.out, bracket)
	_, err := c.decoder.ReadToken()
	return err == nil
}

func (c *canonicalizer) close(bracket byte) bool {
	c.out = append(bytes.TrimSuffix(c.out, []byte(",")), bracket)
	_, err := c.decoder.ReadToken()
	return err == nil
}

// scalar copies a string, number, boolean or null. Of a string, it returns the text.
func (c *canonicalizer) scalar() (text []byte, ok bool) {
	v, err := c.decoder.ReadValue()
	if err != nil {
		return nil, false
	}
	if v[0] == '"' && bytes.IndexByte(v, '\\') >= 0 {
		text, _ = jsontext.AppendUnquote(nil, v) // the decoder has checked v
		c.out = AppendString(c.out, text)
		return text, true
	}
	c.out = append(c.out, v...)
	return v[1:max(len(v)-1, 1)], true
}

func (c *canonicalizer) array(maxDepth int) bool {
	for c.decoder.PeekKind() != ']' {
		if !c.value(maxDepth, nil) {
			return false
		}
		c.out = append(c.out, ',')
	}
	return true
}

func (c *canonicalizer) object(maxDepth int, visit visitor) bool {
	start, outer := len(c.out), len(c.members)
	for c.decoder.PeekKind() == '"' {
		from := len(c.out)
		name, ok := c.scalar()
		c.out = append(c.out, ':')
		valueIn, valueOut := c.decoder.InputOffset(), len(c.out)
		if !ok || !c.value(maxDepth, nil) {
			return false
		}
		if visit != nil {
			visit(string(name), bytes.TrimLeft(c.in[valueIn:c.decoder.InputOffset()], ": \t\r\n"), c.out[valueOut:])
		}
		c.out = append(c.out, ',')
		c.members = append(c.members, member{name, from, len(c.out)})
	}
	members := c.members[outer:]
	slices.SortFunc(members, compareNames)
	c.members, c.scratch, c.out = c.members[:outer], append(c.scratch[:0], c.out[start:]...), c.out[:start]
	for i, m := range members {
		if i > 0 && bytes.Equal(m.name, members[i-1].name) {
			return false
		}
		c.out = append(c.out, c.scratch[m.from-start:m.to-start]...)
	}
	return true
}

// compareNames orders names by their UTF-16 (RFC 8785, section 3.2.3). That is the order of their UTF-8, except that
// U+E000 to U+FFFF, which begin with the byte 0xee or 0xef, come after all higher characters.
func compareNames(a, b member) int {
	for i := range min(len(a.name), len(b.name)) {
		if x, y := a.name[i], b.name[i]; x != y {
			if min(x, y) >= 0xee && (x >= 0xf0) != (y >= 0xf0) {
				x, y = y, x
			}
			return cmp.Compare(x, y)
		}
	}
	return cmp.Compare(len(a.name), len(b.name))
}
