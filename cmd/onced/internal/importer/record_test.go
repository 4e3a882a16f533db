package importer

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/text/encoding/unicode"
)

// read describes each record of the input, and the error that ends it.
func read(input io.Reader, format Format) (found []string) {
	p := parser{format: format}
	err := split(input, format, func(at Position, text []byte) error {
		r, err := p.parse(text)
		if err != nil {
			found = append(found, fmt.Sprintf("%v: %v", at, err))
		} else {
			found = append(found, fmt.Sprintf("%v: %s %s", at, p.shape.format, strings.TrimSpace(string(r.data))))
		}
		return nil
	})
	if err != nil {
		found = append(found, "end: "+err.Error())
	}
	return found
}

// Never change these keys. They are from sha256sum, as in: printf 'id:old-1' | sha256sum | cut -c -32
func TestEveryReleaseDerivesTheSameKeys(t *testing.T) {
	for _, c := range []struct{ prefix, text, want string }{
		{"", `{"id":"old-1","data":1}`, "import:79860e1a8bbde7614680fa8e804d68e9"},
		{"", `{"namespace":"shop","data":2,"id":"old\u002d1"}`, "import:79860e1a8bbde7614680fa8e804d68e9"},
		{"again-", `{"id":"old-1","data":1}`, "again-79860e1a8bbde7614680fa8e804d68e9"},
		{"", `{"id":"019b7a3c-1f00-7000-8000-000000000001","data":1}`, "import:dbefa1da0e0fd70146283b0106389a7f"},
		{"", `{"a":"é<","n":[1.0,9007199254740993]}`, "import:76e28141d94c867858d380692fe03edf"},
		{"", `{ "n": [1.0, 9007199254740993], "a": "\u00e9\u003c" }` + "\r\n", "import:76e28141d94c867858d380692fe03edf"},
		{"", `{"idempotencyKey":"k","data":1}`, "k"},
		{"again-", `{"idempotencyKey":"k","data":1}`, "again-k"},
	} {
		p := parser{format: Auto, keyPrefix: c.prefix}
		if strings.Contains(c.text, `"id"`) {
			p.format = Export
		}
		if r, err := p.parse([]byte(c.text)); err != nil || r.key != c.want {
			t.Errorf("%s has the key %q, %v, want %q", c.text, r.key, err, c.want)
		}
	}
}

// Never change these keys either. They are the hashes of document:{}, document 2:{} and document 3:{}.
func TestEveryReleaseNumbersEqualDocumentsAlike(t *testing.T) {
	want := []string{"import:f00bb69101b743e426106f5ec149a8a7", "import:b6e76d6336c507a796cf86ee31d8c24d", "import:ea804b76eefe5244c64f5f69e1f652ce"}
	if got, _, err := keysOf(strings.NewReader("{}\n{ }\n{}")); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

func TestTheEncodingMakesNoDifference(t *testing.T) {
	const a, b = `{"name":"Zoë 😀 ` + "\ufeff" + `\"],\\"}`, `{"n":[12345678901234567890.10,{}]}`
	for text, want := range map[string]string{
		"\r\n" + a + "\r\n \r\n\ufeff" + b:      "line 2: documents " + a + "|line 4: documents " + b,
		"[\r\n" + a + "\r\n,\r\n" + b + "]\r\n": "line 2, item 1: documents " + a + "|line 4, item 2: documents " + b,
	} {
		little, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
		big, _ := unicode.UTF16(unicode.BigEndian, unicode.UseBOM).NewEncoder().String(text)
		for _, saved := range []string{text, "\ufeff" + text, little, big} {
			if got := strings.Join(read(iotest.OneByteReader(strings.NewReader(saved)), Auto), "|"); got != want {
				t.Errorf("%q\ngot  %s\nwant %s", saved, got, want)
			}
		}
	}
}

func TestUTF16WithoutAMarkGivesNoRecord(t *testing.T) {
	for _, order := range []unicode.Endianness{unicode.LittleEndian, unicode.BigEndian} {
		for _, text := range []string{"{}", "{}\r\n{}\r\n", "{\n \"a\": 1\n}", "[{},{}]", "[\n{},\n{}\n]", "\n{}"} {
			saved, _ := unicode.UTF16(order, unicode.IgnoreBOM).NewEncoder().String(text)
			keys, _, _ := keysOf(strings.NewReader(saved))
			if said := read(strings.NewReader(saved), Auto); keys != nil || len(said) == 0 || !strings.Contains(said[0], "UTF-8") {
				t.Errorf("%q gives %q", saved, said)
			}
		}
	}
}

func TestFormatsAndBadInput(t *testing.T) {
	const id = `"id":"019b7a3c-1f00-7000-8000-000000000001"`
	const line, all, request = `{` + id + `,"data":1}` + "\n", `{` + id + `,"data":1,"namespace":"n"}` + "\n", `{"idempotencyKey":"k","data":2}` + "\n"
	const stated = `{"idempotencyKey":"k","fingerprint":"f","data":3}` + "\n"
	for _, c := range []struct {
		format      Format
		input, want string // want has a part of each description, and a | after it
	}{
		{"", " \n", ""},
		{"", "[ ]", ""},
		{"", line + request + all + "{}\n" + line, "export 1|fields id and data|fields id and data|fields id and data|line 5: export 1|"},
		{"", all + line, "export 1|id, data and namespace|"},
		{"", request + line, "bodies 2|idempotencyKey and data|"},
		{"", `{"id":"a","data":1,"more":2}` + "\n" + line, `documents {"id"|documents {"id"|`},
		{"", `{"ID":"a","Data":1}`, "documents|"},
		{"", `{"id":7,"data":1}`, "--format documents|"},
		{"", `{` + id + `,"data":1,"namespace":null}`, "namespace is null|"},
		{"", `{"idempotencyKey":"","data":1}`, `idempotencyKey is ""|`},
		{"", `{"idempotencyKey":"é","data":1}`, "key-invalid|"},
		{"", `{"idempotencyKey":"undefined","data":1}`, "key-invalid|"},
		{Documents, line, `documents {"id"|`},
		{Documents, "[1,2]\n3", "line 1: documents [1,2]|line 2: documents 3|"},
		{Export, "{}\n" + line, "fields id and data|export 1|"},
		{Bodies, line, "idempotencyKey and data|"},
		{"", stated, "has imported this input, pass --format documents|"},
		{"", stated, "has a fingerprint or a ttl: pass --format bodies|"},
		{"", `{"idempotencyKey":"k","ttl":"3d","data":3}`, "has a fingerprint or a ttl|"},
		{"", request + `{"idempotencyKey":"k","fingerprint":"f","ttl":"3d","data":3}`, "bodies 2|bodies 3|"},
		{Bodies, `{"idempotencyKey":"k","ttl":"0s","data":3}`, `ttl is "0s"|`},
		{Bodies, `{"idempotencyKey":"k","ttl":"31d","data":3}`, `ttl is "31d"|`},
		{Bodies, `{"idempotencyKey":"k","ttl":3600,"data":3}`, "ttl is 3600|"},
		{"", request + stated, "bodies 2|bodies 3|"},
		{"", "{}\n" + stated, `documents {}|documents {"idempotencyKey"|`},
		{"", `{"idempotencyKey":"k","fingerprint":7,"data":3}`, "has a fingerprint|"},
		{Bodies, stated + request, "bodies 3|bodies 2|"},
		{Bodies, `{"idempotencyKey":"k","fingerprint":7,"data":3}`, "a string as fingerprint|"},
		{Documents, stated, `documents {"idempotencyKey"|`},

		{"", `{"id":` + "\n" + line + line, "line 1: the record is not valid JSON|broken record|line 3: export 1|"},
		{"", `a","data":1}` + "\n" + line, "line 1: the record is not valid JSON|line 2: export 1|"},
		{"", "{}{}\n{\"a\":\"\xe9\"}\n\"{}\"\n{}", "not valid JSON|as UTF-8|not a JSON object|line 4: documents|"},
		{"", "{}\n" + strings.Repeat("x", maxRecord+1<<17) + "\n{}", "documents|16 MiB|line 3: documents|"},
		{"", "email,name\na@example.com,Ann\n", "For CSV|"},
		{"", "\"email\";\"name\"\r\n", "For CSV|"},
		{"", "{\"users\": [\n{}\n]}", "end: nothing was imported: the first object|"},
		{"", `[{"a":1,"a":2},null,{"a":NaN},{}]`, "twice|not a JSON object|not valid JSON|item 4: documents|"},
		{"", "[{},\n\"tags\":1,{}]", "documents|end: the array cannot be read from line 2, item 2|"},
		{"", "[{},", "documents|closing bracket|"},
		{"", "[{}]\n[{}]", "documents|from line 2 on|"},

		// The first record spans lines.
		{"", "{\n a: 1\n}\n{}", "end: the input cannot be read from line 1|"},
		{"", "{\n \"a\": 1\n}{\n} {}\nnull\n\ufeff{}", "line 1: documents|line 3: documents|line 4: documents|not a JSON object|line 6: documents|"},
		{"", "{\n \"a\": 1, \"a\": 2\n}\n{}", "twice|line 4: documents|"},
		{"", "{\n \"a\": NaN\n}\n{}", "end: the input cannot be read from line 1|"},
		{"", "{\n}\n{\n \"a\": [\n{}\n", "documents|line 3 on (a closing bracket|"},
		{"", "{\n \"a\": 1} ,\n \"b\": 2\n}", "a comma follows|"},
		{"", "{\n " + id + ", \"data\": [{}]\n}", "export [{}]|"},
		{"", "{\n \"items\": [{}]\n}\n{}", "documents|documents|"},
		{"", "{\n\"values\": [[\"Ann\", 1]]}", "seems to wrap|"},
		{"", "{\n" + `"users": {"u1": {"age": 3}, "u2": {"age": 4}}, "v": 1}`, "seems to wrap|"},
		{"", "{\n" + `"name": "Ann", "tags": ["a"], "home": {"city": "a"}, "work": {"city": "b"}}`, "documents|"},
		{"", "{\n" + `"home": {"city": "a"}, "car": {"seats": 4}}`, "seems to wrap|"},
		{Documents, "{\"users\": [\n{}\n]}", `documents {"users"|`},

		// A later record spans lines, or a line is truncated.
		{"", "{}\n{\"a\":[\n{}\n\n]}\n{}", `documents|line 2: documents {"a"|line 6: documents|`},
		{"", "{}\n{\"a\":[\n{}\n{}", "documents|ends too early|broken record|line 4: documents|"},
		{"", "{}\n{\"a\":\n{}", "documents|ends too early|broken record|"},
		{"", "{\"a\":1},\n{}\n{}", "not valid JSON|broken record|line 3: documents|"},
		{"", "{}\n{\"a\":\"x\n  {}\n{\"a\":1\n{\n}", "documents|not valid JSON|line 3: documents|not valid JSON|line 5: documents|"},
		{"", " {\"a\":[\n {}\n {}", "ends too early|broken record|documents|"},
		{"", "{}\n{\"a\":NaN,\"b\":[\n{}\n]}\n{}", "documents|not valid JSON|broken record|broken record|line 5: documents|"},
		{"", "{}\n{\"a\":[\n {}\n {}\n{}", "documents|not valid JSON|broken record|broken record|line 5: documents|"},
		{"", "{}\n{\"a\":[\n{},\n{}", "documents|not valid JSON|broken record|broken record|"},
		{"", "{},\n{\n}\n]}\n{}", "not valid JSON|broken record|broken record|not valid JSON|line 5: documents|"},
		{"", "{}\n{\"a\":[\"" + strings.Repeat("x", maxRecord) + "\",\n{}\n]}\n{}", "documents|16 MiB|broken record|broken record|line 5: documents|"},

		// Other tools.
		{"", " row_to_json \n-------------\n {}\n(1 row)\n", "psql|"},
		{"", "\x1e{}\n\x1e{}\n", "neither JSON|"},
		{"", "{}\r{}\r", "not valid JSON|"},
		{"", "// users\n/* of\ntoday */ [\n{},\n{}\n]", "not valid JSON|not valid JSON|not valid JSON|broken record|broken record|broken record|"},
		{"", "# users\n{}", "not valid JSON|documents|"},
		{"", "Tel. no\n1\n", "neither JSON|"},
		{"", "\x28\xb5\x2f\xfd\n{}\n", "Unpack an archive|"},
	} {
		got, want := read(strings.NewReader(c.input), cmp.Or(c.format, Auto)), strings.Split(c.want, "|")
		ok := len(got) == len(want)-1
		for i := range got {
			ok = ok && strings.Contains(got[i], want[i])
		}
		if !ok {
			t.Errorf("%.100q\ngot  %q\nwant %s", c.input, got, c.want)
		}
	}
}
