package jsonbody

import (
	"encoding/json/jsontext"
	"strings"
	"testing"
)

func valuesAt(text, path string) (values []string, err error) {
	err = EachAt(jsontext.Value(text), path, func(v jsontext.Value) error {
		values = append(values, string(v))
		return nil
	})
	return values, err
}

func TestEachAt(t *testing.T) {
	for _, c := range []struct{ text, path, want string }{
		{`{"a":1,"ab":2,"A":3}`, "a", `1`},
		{`{"\u0061": "x"}`, "a", `"x"`},
		{`{"a":null}`, "a", ``},
		{`{"a":[1,2]}`, "a", `[1,2]`},
		{`{"a":[1,null,"",[2]]}`, "a.*", `1 "" [2]`},
		{`{"a":1}`, "a.*", `1`},
		{`{"a":{"x":1,"y":2}}`, "a.*", `1 2`},
		{`{"a":[{"b":1},{},{"b":null},7,[{"b":2}]]}`, "a.b", `1 2`},
		{`{"a":[{"b":[{"c":1},{"c":2}]},{"b":{"c":3}}]}`, "a.b.c", `1 2 3`},
		{`{"a":[{"b":1},{"b":2}]}`, "a.*.b", `1 2`},
		{`{"a":[{"b":1},{"b":2}]}`, "a.1.b", `2`},
		{`{"a":[0,1,2,3,4,5,6,7,8,9,10]}`, "a.1", `1`},
		{`{"a":{"1":{"b":2}}}`, "a.1.b", `2`},
		{`{"a.b.c":1,"a":{"b.c":2,"b":{"c":3}},"a.b":{"c":4}}`, "a.b.c", `1 2 3 4`},
		{`{"a":"\ud83d","a":2}`, "a", `"\ud83d" 2`},
		{`{"":{"":1}}`, ".", `1`},
		{`[{"a":1}]`, "a", ``},
		{`"{\"a\":1}"`, "a", ``},
	} {
		if got, err := valuesAt(c.text, c.path); err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("%s in %s: got %q, %v, want %s", c.path, c.text, got, err, c.want)
		}
	}
}

func TestEachAtEndsAtBrokenJSON(t *testing.T) {
	for _, text := range []string{`{`, `{"a"`, `{"a":[`, `{"a":[{"b":1},`, `{"a":[}`, `{"a":{]}`, `{1:2}`} {
		if _, err := valuesAt(text, "a.b"); err == nil {
			t.Errorf("%s is accepted", text)
		}
	}
}
