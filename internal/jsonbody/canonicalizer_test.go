package jsonbody

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"math"
	"reflect"
	"strings"
	"testing"
)

// Stored fingerprints were made with jsontext.AppendFormat, so the canonicalizer must accept and write exactly the same.
func FuzzCanonicalFormIsThatOfTheStandardLibrary(f *testing.F) {
	for _, seed := range []string{
		` {"b" : [1.50, "\u0041", null, {}, [], -0, 1E+2], "a":{"d":true,"c":{"":"",",":","}} } `,
		"{\"\uffff\":1,\"😀\":2,\"\ue000\":3,\"\ud7ff\":4,\"\U0010ffff\":5,\"a\uffff\":6,\"a😀\":7,\"a\":8,\"a \":9,\"é\":0}",
		`{"\uffff":1,"\ud83d\ude00":2,"\n":3,"\"":4,"#":5,"\\":6,"\u0062":7,"a":8}`,
		"[\"\\/\\b\\u0008\\u001F\\u007f\x7f<>&\u2028\\u2029\\ufffd\", 7]",
		`{"a":1,"b":2,"\u0061":3}`, `[{"a":{"a":1,"a":1}}]`, `{"a":"\ud83d"}`, "{\"\xff\":1}",
		``, `7`, `""`, `1 2`, `{} x`, `{`, `[`, `]`, `[1,]`, `[1}`, `{"a":1]`, `{"a":1,}`, `{"a"}`, `{"a":}`, `{1:2}`, `{"a":1 "b":2}`, `{[]:1}`,
		strings.Repeat("[", 10000) + strings.Repeat("]", 10000), strings.Repeat("[", 10001) + strings.Repeat("]", 10001),
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		want, err := jsontext.AppendFormat(nil, in, jsontext.ReorderRawObjects(true))
		var c canonicalizer
		if ok := c.run(in, math.MaxInt, nil); ok != (err == nil) || ok && !bytes.Equal(c.out, want) {
			t.Fatalf("%q is %q (valid: %v), want %q (%v)", in, c.out, ok, want, err)
		}
		var wantMembers map[string]jsontext.Value
		isObject := json.Unmarshal(in, &wantMembers) == nil && wantMembers != nil
		members := map[string]jsontext.Value{}
		ok := EachMember(in, math.MaxInt, func(name string, sent, canonical []byte) {
			members[name] = sent
			if want, err := jsontext.AppendFormat(nil, sent, jsontext.ReorderRawObjects(true)); err != nil || !bytes.Equal(canonical, want) {
				t.Errorf("the member %q is %q, want %q (%v)", sent, canonical, want, err)
			}
		})
		if ok != isObject || ok && !reflect.DeepEqual(members, wantMembers) {
			t.Errorf("%q has the members %q (valid: %v), want %q", in, members, ok, wantMembers)
		}
	})
}

func TestEachMemberLimitsTheDepth(t *testing.T) {
	for in, want := range map[string]bool{`{"a":[{"b":"[["}],"c":[[]]}`: true, `{"a":[[[]]]}`: false, `{"a":[[{}]]}`: false} {
		if got := EachMember([]byte(in), 3, func(string, []byte, []byte) {}); got != want {
			t.Errorf("%s is valid with three levels: %v", in, got)
		}
	}
}
