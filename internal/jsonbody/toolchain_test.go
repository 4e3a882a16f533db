package jsonbody

import (
	"encoding/json"
	"math"
	"testing"

	"github.com/onced/onced/internal/protocol"
)

// A retry may come from a program, and reach a node or gateway, that another release of Go has built. Go 1.27 has a
// new encoding/json. These forms are those of Go 1.26, with which releases up to 0.18.0 could be built.
func TestWhatIsHashedDoesNotDependOnTheReleaseOfGo(t *testing.T) {
	for _, c := range []struct {
		data any
		want string
	}{
		{map[string]string{"\uffff": "Zoë", "😀": "<&>\u2028\b\x00\x7f"}, "{\"😀\":\"<&>\u2028\\b\\u0000\x7f\",\"\uffff\":\"Zoë\"}"},
		{"Zo\xeb \xe2\x82", "\"Zo\ufffd \ufffd\ufffd\""},
		{[]any{uint64(math.MaxUint64), 1e21, 1e-7, float32(0.1), json.Number("1.10")}, `[18446744073709551615,1e+21,1e-7,0.1,1.10]`},
		{json.RawMessage(`[123456789012345678901234567890, 0.1000000000000000000001, 1E400]`), `[123456789012345678901234567890,0.1000000000000000000001,1E400]`},
		{json.RawMessage(`"\u00E9\/\ud83d\ude00"`), `"é/😀"`},
		{json.RawMessage("[\"\\ud83d\", \"\u2028\\u2029\"]"), "[\"\\ud83d\",\"\u2028\\u2029\"]"},
		{json.RawMessage("\"\xff\u2029\\u00E9\""), "\"\xff\u2029\\u00E9\""},
		{json.RawMessage(nil), "null"},
	} {
		sent, err := protocol.EncodeJSON(c.data)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := AppendCanonical(nil, sent, AsSent); string(got) != c.want {
			t.Errorf("%+q is hashed as %+q (%v), want %+q", sent, got, err, c.want)
		}
	}
}
