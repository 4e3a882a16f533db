package console

import (
	"strings"
	"testing"
	"unicode"
)

func TestTextWriterChangesOnlyControlsAndInvalidBytes(t *testing.T) {
	for in, want := range map[string]string{
		"Zoë\t😀\ufffd\n":      "Zoë\t😀\ufffd\n",
		"\x1b[0m":             `\u001b[0m`,
		"é\u202eé\x7f\u009b!": `é\u202eé\u007f\u009b!`,
		"\U000e0001a":         `\udb40\udc01a`,
		"a\x9b\xe2\x82\r":     "a\ufffd\ufffd\ufffd" + `\u000d`,
	} {
		var out strings.Builder
		if n, err := (TextWriter{&out}).Write([]byte(in)); n != len(in) || err != nil || out.String() != want {
			t.Errorf("%q is written as %q (%d, %v), want %q", in, &out, n, err, want)
		}
	}
}

func TestControlsAreFourCategoriesOfUnicode(t *testing.T) {
	for r := range unicode.MaxRune + 1 {
		if want := unicode.In(r, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp); isControl(r) != want {
			t.Errorf("isControl(%U) is not %t", r, want)
		}
	}
}
