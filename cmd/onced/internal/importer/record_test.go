package importer

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/text/encoding/unicode"

	"github.com/onced/onced/internal/limits"
)

// read describes each record of the input, and the error that ends it.
func read(input io.Reader, format Format) (found []string) {
	p := parser{format: format}
	err := split(input, func(at Position, text []byte, _ func() bool) error {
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
		{"import:", `{"a":"é<","n":[1.0,9007199254740993]}`, "import:76e28141d94c867858d380692fe03edf"},
		{"import:", `{ "n": [1.0, 9007199254740993], "a": "\u00e9\u003c" }` + "\r\n", "import:76e28141d94c867858d380692fe03edf"},
		{"", `{"idempotencyKey":"k","data":1}`, "k"},
		{"again-", `{"idempotencyKey":"k","data":1}`, "again-k"},
	} {
		p := parser{keyPrefix: c.prefix}
		if strings.Contains(c.text, `"id"`) {
			p.format = Export
		} else if strings.Contains(c.text, `"idempotencyKey"`) {
			p.format = Bodies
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
			if got := strings.Join(read(iotest.OneByteReader(strings.NewReader(saved)), Unstated), "|"); got != want {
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
			if said := read(strings.NewReader(saved), Unstated); keys != nil || len(said) == 0 || !strings.Contains(said[0], "UTF-8") {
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
		{Export, line + request + all + "{}\n" + line, "export 1|fields id and data|fields id and data|fields id and data|line 5: export 1|"},
		{Export, all + line, "export 1|id, data and namespace|"},
		{Export, "{}\n" + line, "fields id and data|export 1|"},
		{Export, `{"id":7,"data":1}`, "--format documents|"},
		{Export, `{` + id + `,"data":1,"namespace":null}`, "namespace is null|"},
		{Export, "{\n " + id + ", \"data\": [{}]\n}", "export [{}]|"},
		{Bodies, request + line, "bodies 2|idempotencyKey and data|"},
		{Bodies, `{"idempotencyKey":"","data":1}`, `idempotencyKey is ""|`},
		{Bodies, `{"idempotencyKey":"é","data":1}`, "key-invalid|"},
		{Bodies, `{"idempotencyKey":"undefined","data":1}`, "key-invalid|"},
		{Bodies, `{"idempotencyKey":"k","data":1,"queued_at":1}`, "idempotencyKey and data|"},
		{Bodies, request + `{"idempotencyKey":"k","fingerprint":"f","ttl":"3d","data":3}`, "bodies 2|bodies 3|"},
		{Bodies, `{"idempotencyKey":"k","ttl":"0s","data":3}`, `ttl is "0s"|`},
		{Bodies, `{"idempotencyKey":"k","ttl":"31d","data":3}`, `ttl is "31d"|`},
		{Bodies, `{"idempotencyKey":"k","ttl":3600,"data":3}`, "ttl is 3600|"},
		{Bodies, stated + request, "bodies 3|bodies 2|"},
		{Bodies, `{"idempotencyKey":"k","fingerprint":7,"data":3}`, "a string as fingerprint|"},
		{Documents, line + stated, `documents {"id"|documents {"idempotencyKey"|`},
		{Documents, "[1,2]\n3", "line 1: documents [1,2]|line 2: documents 3|"},
		{Documents, "[1,2]\n", "item 1: documents 1|item 2: documents 2|"},
		{Documents, "[\n[1],\n[2]\n]", "item 1: documents [1]|line 3, item 2: documents [2]|"},

		// A bad record whose end is certain stops no other.
		{"", "{}{}\n{\"a\":\"\xe9\"}\n\"{}\"\n{}", "documents|documents|as UTF-8|not a JSON object|line 4: documents|"},
		{"", `[{"a":1,"a":2},null,{}]`, "twice|not a JSON object|item 3: documents|"},
		{"", "{\n \"a\": 1\n}{\n} {}\nnull\n\ufeff{}\ufeff{}", "line 1: documents|line 3: documents|line 4: documents|not a JSON object|line 6: documents|line 6: documents|"},
		{"", "{}\n{\"a\":[\n{}\n\n]}\n{}", `documents|line 2: documents {"a"|line 6: documents|`},

		// Broken JSON ends the run.
		{"", "{}\n{\"items\":[\n{\"sku\":1}\n{\"sku\":2}\n{\"sku\":3}\n]}\n{}", "documents|end: nothing was imported from line 2 on (invalid JSON in line 4:|"},
		{"", "{}\n{\"a\":\"x\n{}", "documents|from line 2 on (invalid JSON in line 2:|"},
		{"", "{}\n{\"a\":[\n" + strings.Repeat("1,\n", 50_000) + "NaN]}", "documents|from line 2 on (invalid JSON in line 50003:|"},
		{"", "{\n}\n{\n \"a\": [\n{}\n", "documents|from line 3 on (the input ends|"},
		{"", "{}\n{\n \"a\": 1} ,\n \"b\": 2\n}", "documents|in line 3: ',' follows the record|"},
		{"", "{}\n\"" + strings.Repeat("x", limits.MaxBody) + "\"\n{}", "documents|from line 2 on (the record is larger than 16 MiB|"},
		{"", `[{},{"a":NaN},{}]`, "documents|from line 1, item 2 on|"},
		{Documents, "[{},\n\"tags\":1,{}]", "documents|from line 2, item 2 on|"},
		{"", "[{},,{}]", "documents|item 2 on|"},
		{"", "[{},", "documents|closing bracket|"},
		{"", "[{},{}", "documents|closing bracket|"},
		{"", "[{}]\n[{}]", "documents|from line 2 on|"},

		// Other tools.
		{"", "email,name\na@example.com,Ann\n", "For CSV|"},
		{Documents, "\"email\";\"name\"\r\n", "For CSV|"},
		{Documents, "7,Ann\n", "For CSV|"},
		{Documents, "2027-01-09 10:00\n", "For CSV|"},
		{"", " row_to_json \n-------------\n {}\n(1 row)\n", "psql|"},
		{"", "# users\n{}", "end: nothing was imported: line 1|"},
		{"", "\x28\xb5\x2f\xfd\n{}\n", "Unpack an archive|"},
	} {
		got, want := read(strings.NewReader(c.input), c.format), strings.Split(c.want, "|")
		ok := len(got) == len(want)-1
		for i := range got {
			ok = ok && strings.Contains(got[i], want[i])
		}
		if !ok {
			t.Errorf("%.100q\ngot  %q\nwant %s", c.input, got, c.want)
		}
	}
}
