package jsonbody

import (
	"encoding/json/jsontext"
	"strconv"
	"testing"
)

func TestExactNumbers(t *testing.T) {
	for in, want := range map[string]string{
		` {"b" : [1.50, "\u0041", null], "a":{"d":true,"c":-0.0}} `: `{"a":{"c":0,"d":true},"b":[1.5,"A",null]}`,
		`{"1.0":"2.0 \"3.0\\"}`:     `{"1.0":"2.0 \"3.0\\"}`,
		`["\ud83d", 1.0]`:           `["\ud83d",1]`,
		`1.0`:                       `1`,
		`-1.10`:                     `-1.1`,
		`1.000000000000000001`:      `1.000000000000000001`,
		`100000000000000000001e-20`: `1.00000000000000000001`,
		`9007199254740993`:          `9007199254740993`,
		`9007199254740993.0`:        `9007199254740993`,
		`1e2`:                       `100`,
		`12E+1`:                     `120`,
		`0.00000123`:                `0.00000123`,
		`0.000000123`:               `1.23e-7`,
		`1e21`:                      `1e+21`,
		`1e20`:                      `100000000000000000000`,
		`1000000000000000000000`:    `1000000000000000000000`,
		`-0`:                        `0`,
		`0e999999999999999999999`:   `0`,
		`1e400`:                     `1e+400`,
		`1e500`:                     `1e+500`,
		`1e999999999999999999999`:   `1e999999999999999999999`,
		`1e-536870912`:              `1e-536870912`,
		`0.01e536870911`:            `1e+536870909`,
	} {
		if got, err := AppendCanonical(nil, []byte(in), Exact); err != nil || string(got) != want {
			t.Errorf("%s is %s, %v; want %s", in, got, err, want)
		}
	}
	for _, in := range []string{``, `{`, `{"a":1,"a":2}`, `1 2`, `{"a":01}`, `{"a":"1`, `{"a":"1\`} {
		if got, err := AppendCanonical(nil, []byte(in), Exact); err == nil {
			t.Errorf("%s is %s", in, got)
		}
	}
}

// A number that a float64 holds exactly gets the form of RFC 8785, and no number becomes another
// one.
func FuzzExactNumbers(f *testing.F) {
	for _, s := range []string{"1.0", "-0.1e-3", "123456789.123456789e-7", "5e-324", "1.7976931348623157e308"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if v := jsontext.Value(s); v.Kind() != '0' || !v.IsValid() {
			return
		}
		got, err := AppendCanonical(nil, []byte(s), Exact)
		if err != nil {
			t.Fatalf("%s: %v", s, err)
		}
		if again, err := AppendCanonical(nil, got, Exact); err != nil || string(again) != string(got) {
			t.Errorf("%s is %s, and that is %s, %v", s, got, again, err)
		}
		v, err := strconv.ParseFloat(s, 64)
		if err != nil {
			return
		}
		if is, err := strconv.ParseFloat(string(got), 64); err != nil || is != v {
			t.Errorf("%s is %s", s, got)
		}
		shortest := strconv.FormatFloat(v, 'e', -1, 64)
		rfc, err := jsontext.AppendFormat(nil, []byte(shortest), jsontext.CanonicalizeRawFloats(true))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := AppendCanonical(nil, []byte(shortest), Exact); err != nil || string(got) != string(rfc) {
			t.Errorf("%s is %s, %v; RFC 8785 has %s", shortest, got, err, rfc)
		}
	})
}
