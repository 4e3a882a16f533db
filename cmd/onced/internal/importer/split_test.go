package importer

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"pgregory.net/rapid"

	"github.com/onced/onced/internal/limits"
)

var packer, _ = gzip.NewWriterLevel(nil, gzip.BestSpeed) // a new one takes 1 MiB

// gzipped packs each part by itself, as `cat a.gz b.gz` does.
func gzipped(parts ...string) string {
	var packed strings.Builder
	for _, part := range parts {
		packer.Reset(&packed)
		io.WriteString(packer, part)
		packer.Close()
	}
	return packed.String()
}

// pipe can be read only once.
func pipe(text string) io.Reader { return iotest.OneByteReader(strings.NewReader(text)) }

// keysOf returns the keys of the valid records, and the number of the others.
func keysOf(input io.Reader) (keys []string, failed int, err error) {
	var p parser
	err = split(input, func(_ Position, text []byte, _ func() bool) error {
		if r, err := p.parse(text); err == nil {
			keys = append(keys, r.key)
		} else {
			failed++
		}
		return nil
	})
	return keys, failed, err
}

var anyText = rapid.StringOfN(rapid.RuneFrom([]rune("aé😀{}[],:\"\\ \r\n\ufeff")), 0, 4, -1)

func anyValue(depth int) *rapid.Generator[any] {
	scalar := rapid.OneOf(anyText.AsAny(), rapid.SampledFrom([]any{nil, true, struct{}{}, json.Number("1.0"), json.Number("9007199254740993")}))
	if depth == 0 {
		return scalar
	}
	inner := anyValue(depth - 1)
	return rapid.OneOf(rapid.SliceOfN(inner, 0, 3).AsAny(), rapid.MapOfN(anyText, inner, 0, 3).AsAny(), scalar)
}

// drawRecords returns records, each on one line, and the key that each has by itself.
func drawRecords(t *rapid.T) (records, keys []string) {
	for i, data := range rapid.SliceOfN(anyValue(3), 3, 5).Draw(t, "data") {
		text, _ := json.Marshal(map[string]any{"n": i, "data": data})
		r, err := new(parser).parse(text)
		if err != nil {
			t.Fatal(err)
		}
		records, keys = append(records, string(text)), append(keys, r.key)
	}
	return records, keys
}

func indented(record, indent string) string {
	var out bytes.Buffer
	json.Indent(&out, []byte(record), "", indent)
	return out.String()
}

func TestEachLayoutAndEncodingGivesTheSameKeys(t *testing.T) {
	encodings := []encoding.Encoding{
		unicode.UTF8, unicode.UTF8BOM,
		unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
	}
	rapid.Check(t, func(t *rapid.T) {
		flat, want := drawRecords(t)
		var tall []string
		for _, record := range flat {
			tall = append(tall, indented(record, rapid.SampledFrom([]string{"", "  ", "\t"}).Draw(t, "indent")))
		}
		for _, text := range []string{
			strings.Join(flat, "\n"), strings.Join(tall, "\n") + "\n", strings.Join(tall, ""),
			flat[0] + "\n" + strings.Join(tall[1:], "\n"), tall[0] + "\n" + strings.Join(flat[1:], "\n"),
			"[" + strings.Join(flat, ",") + "]", "[\n" + strings.Join(tall, ",\n") + "\n]\n",
		} {
			text = strings.ReplaceAll(text, "\n", rapid.SampledFrom([]string{"\n", "\r\n", " \n\n"}).Draw(t, "line end"))
			saved, _ := rapid.SampledFrom(encodings).Draw(t, "encoding").NewEncoder().String(text)
			packed := gzipped(saved[:1], saved[1:])
			for _, input := range []io.Reader{strings.NewReader(saved), pipe(saved), strings.NewReader(packed), pipe(packed)} {
				if got, failed, err := keysOf(input); err != nil || failed > 0 || !slices.Equal(got, want) {
					t.Fatalf("%s\ngot  %v, %d failed, %v\nwant %v", text, got, failed, err, want)
				}
			}
		}
	})
}

func TestATruncatedRecordEndsTheRunAndStoresNoPiece(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		records, keys := drawRecords(t)
		i := rapid.IntRange(0, len(records)-1).Draw(t, "record")
		whole := records[i]
		if rapid.Bool().Draw(t, "spans lines") {
			whole = indented(whole, rapid.SampledFrom([]string{"", " "}).Draw(t, "indent"))
		}
		for length := 1; length < len(whole); length++ {
			if !strings.Contains(`{}[],:\`, whole[length-1:length]) && length%8 > 0 {
				continue // the other places are much alike
			}
			records[i] = whole[:length]
			text, want := strings.Join(records, "\n"), keys[:i]
			if got, failed, err := keysOf(strings.NewReader(text)); err == nil || failed > 0 || !slices.Equal(got, want) {
				t.Fatalf("%s\ngot  %v, %d failed, %v\nwant %v", text, got, failed, err, want)
			}
		}
	})
}

func TestADamagedArchiveGivesNoRecord(t *testing.T) {
	for _, text := range []string{"{}\n{\"a\":1}\n", "[{},{}]", "{\n}\n{\n}", "\xff\xfe{\x00}\x00", ""} {
		packed := gzipped(text)
		wrongSum := []byte(packed)
		wrongSum[len(packed)-8] ^= 1
		damaged := []string{string(wrongSum), packed + "{}", packed + packed[:12]}
		for length := 2; length < len(packed); length++ {
			damaged = append(damaged, packed[:length])
		}
		for _, archive := range damaged {
			for _, input := range []io.Reader{strings.NewReader(archive), pipe(archive)} {
				if keys, _, err := keysOf(input); err == nil || !strings.Contains(err.Error(), "gzip archive") || keys != nil {
					t.Errorf("%q in a %T gives %v, %v", archive, input, keys, err)
				}
			}
		}
	}
}

// zeros is a pipe that never ends.
type zeros struct{}

func (zeros) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

func TestAPipedArchiveHasALimit(t *testing.T) {
	if testing.Short() {
		t.Skip("takes much memory")
	}
	if keys, _, err := keysOf(io.MultiReader(pipe(gzipped("{}\n")), zeros{})); err == nil || !strings.Contains(err.Error(), "over 256 MiB") || keys != nil {
		t.Errorf("got %v, %v", keys, err)
	}
}

func TestTheLimitOfARecordHoldsForWhatIsUnpacked(t *testing.T) {
	unpacked, err := unpack(strings.NewReader(gzipped("{\n \"a\": \"") + strings.Repeat(gzipped(strings.Repeat("x", 1<<20)), 100)))
	if err != nil {
		t.Fatal(err)
	}
	_, _, err = keysOf(unpacked)
	if left, _ := io.Copy(io.Discard, unpacked); err == nil || !strings.Contains(err.Error(), "16 MiB") || left < 50<<20 {
		t.Errorf("got %v, with %d bytes left", err, left)
	}
}

func TestRecordsOfAnySizeKeepTheirTextAndLine(t *testing.T) {
	var records []string
	for _, size := range []int{0, 4086, 4087, 4088, 1, bufferSize, 2, limits.MaxBody - 9, 3} {
		records = append(records, "{\"a\":\n\""+strings.Repeat("x", size)+"\"}")
	}
	n := 0
	err := split(strings.NewReader(strings.Join(records, "\n")), func(at Position, text []byte, _ func() bool) error {
		if at.Line != 2*n+1 || string(text) != records[n] {
			t.Errorf("record %d is at %v, and has %d bytes", n, at, len(text))
		}
		n++
		return nil
	})
	if err != nil || n != len(records) {
		t.Errorf("got %d records, %v", n, err)
	}
}

func TestAReadErrorIsNoEndOfTheInput(t *testing.T) {
	for _, text := range []string{"", "{}", "{}\n", "{}\n{", "[", "[{}", "[{},", "[{}]"} {
		if _, _, err := keysOf(io.MultiReader(pipe(text), iotest.ErrReader(io.ErrClosedPipe))); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("%q gets %v", text, err)
		}
	}
}

func TestAWholeRecordWaitsForNoFurtherInput(t *testing.T) {
	for _, text := range []string{"{}\n", "{\n \"a\": 1\n}\n", "[{},"} {
		rest := strings.NewReader("{}")
		err := split(io.MultiReader(pipe(text), rest), func(Position, []byte, func() bool) error { return io.ErrClosedPipe })
		if err != io.ErrClosedPipe || rest.Len() < 2 {
			t.Errorf("%q gets %v, with %d bytes left", text, err, rest.Len())
		}
	}
}
