package protocol

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestParseKey(t *testing.T) {
	long := strings.Repeat("k", 255)
	tests := []struct {
		name   string
		header []string
		key    string
		valid  bool
	}{
		{"bare", []string{"abc-1"}, "abc-1", true},
		{"quoted is the same key", []string{`"abc-1"`}, "abc-1", true},
		{"white space around it", []string{" \tabc\t "}, "abc", true},
		{"the first and last byte allowed", []string{"!~"}, "!~", true},
		{"a bare key with a semicolon and an equals sign", []string{"a;b=c"}, "a;b=c", true},
		{"a bare key with a backslash", []string{`a\b`}, `a\b`, true},
		{"a quoted key with a comma", []string{`"a,b"`}, "a,b", true},
		{"a quoted key with both escapes", []string{`"a\"b\\c"`}, `a"b\c`, true},
		{"255 bytes bare", []string{long}, long, true},
		{"255 bytes quoted", []string{`"` + long + `"`}, long, true},
		{"empty", []string{""}, "", false},
		{"blank", []string{"  "}, "", false},
		{"quoted and empty", []string{`""`}, "", false},
		{"256 bytes", []string{long + "k"}, "", false},
		{"256 bytes quoted", []string{`"` + long + `k"`}, "", false},
		{"two lines", []string{"a", "b"}, "", false},
		{"two lines that are the same", []string{"a", "a"}, "", false},
		{"two keys on one line", []string{"a, b"}, "", false},
		{"a bare key with a comma", []string{"a,b"}, "", false},
		{"a bare key with a quote", []string{`a"b`}, "", false},
		{"a bare key that ends with a quote", []string{`a"`}, "", false},
		{"an open string", []string{`"abc`}, "", false},
		{"only a quote", []string{`"`}, "", false},
		{"a string that ends in an escape", []string{`"abc\"`}, "", false},
		{"an unknown escape", []string{`"a\bc"`}, "", false},
		{"an unescaped quote", []string{`"a"b"`}, "", false},
		{"a parameter", []string{`"abc";v=1`}, "abc", true},
		{"a parameter with a string", []string{`"abc";v="1,\";"; flag`}, "abc", true},
		{"a parameter without a name", []string{`"abc";`}, "", false},
		{"a second key after a parameter", []string{`"a";v=1,"b"`}, "", false},
		{"two strings", []string{`"a", "b"`}, "", false},
		{"a space within", []string{"a b"}, "", false},
		{"a space within quotes", []string{`"a b"`}, "", false},
		{"a control byte", []string{"a\x01b"}, "", false},
		{"DEL", []string{"a\x7f"}, "", false},
		{"UTF-8", []string{"clé"}, "", false},
		{"a byte that is not UTF-8", []string{"a\xff"}, "", false},
		{"a NUL", []string{"a\x00"}, "", false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			h := http.Header{}
			for _, line := range tt.header {
				h.Add("Idempotency-Key", line)
			}
			if key, err := ParseKey(h, KeyHeader); key != tt.key || (err == nil) != tt.valid {
				t.Errorf("key %q, want %q; %v", key, tt.key, err)
			}
		})
	}
}

func FuzzParseKey(f *testing.F) {
	for _, s := range []string{"abc", `"abc"`, `"a\"b"`, `"abc";v=1`, "a,b", "", `"`, `"\`, "é"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, line string) {
		key, err := ParseKey(http.Header{KeyHeader: {line}}, KeyHeader)
		if err != nil {
			if key != "" {
				t.Fatalf("%q is refused, %v, and has the key %q", line, err, key)
			}
			return
		}
		if CheckKey(key) != nil {
			t.Fatalf("%q gave the key %q", line, key)
		}
		// FormatKey returns a header value with the same key, and so does the quoted form.
		quoted := `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(key) + `"`
		for _, sent := range []string{FormatKey(key), quoted} {
			if again, err := ParseKey(http.Header{KeyHeader: {sent}}, KeyHeader); again != key {
				t.Fatalf("%q, sent as %q, is %q, %v", key, sent, again, err)
			}
		}
	})
}

func TestOtherSlash(t *testing.T) {
	for target, want := range map[string]string{
		"/orders": "/orders/", "/orders/": "/orders", "/orders?a=/": "/orders/?a=/", "/a%2Fb%2F": "/a%2Fb%2F/", "/": "", "http://shop/orders/?a": "http://shop/orders?a",
	} {
		r := httptest.NewRequest("POST", target, nil)
		got := OtherSlash(r)
		if got.RequestURI != want || got.URL.String() != want {
			t.Errorf("%s becomes %s and %s, want %s", target, got.RequestURI, got.URL, want)
		}
		if r.RequestURI != target {
			t.Errorf("%s itself has changed to %s", target, r.RequestURI)
		}
	}
}
