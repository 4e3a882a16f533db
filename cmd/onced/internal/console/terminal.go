package console

import (
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/mattn/go-isatty"
)

// Commands print text that anyone may have chosen: paths, namespaces, bodies, the errors of a
// service. A terminal obeys some characters instead of showing them. It takes U+009B for ESC [, and
// U+202E makes it print "gpj.exe" as "exe.jpg". So everything that onced prints, except a backup,
// passes a TextWriter, which writes them as \u009b and \u202e. In JSON that is the same text.

// TextWriter writes control characters as escapes, except for line breaks and tabs. Each call of
// Write must have whole characters.
type TextWriter struct{ To io.Writer }

func (w TextWriter) Write(p []byte) (int, error) {
	if _, err := w.To.Write(escapeControls(p, "\n\t")); err != nil {
		return 0, err
	}
	return len(p), nil
}

func IsTerminal(stream any) bool {
	f, isFile := stream.(*os.File)
	return isFile && isatty.IsTerminal(f.Fd())
}

// isControl reports whether a terminal may do anything else with r than to show it.
func isControl(r rune) bool {
	return unicode.IsControl(r) || r == '\u2028' || r == '\u2029' || unicode.Is(unicode.Cf, r)
}

// escapeControls writes control characters as JSON does, except for those in keep. A byte that is
// not UTF-8 becomes U+FFFD.
func escapeControls(s []byte, keep string) []byte {
	var out []byte
	copied := 0
	for i := 0; i < len(s); i++ {
		if s[i] >= ' ' && s[i] <= '~' { // for speed
			continue
		}
		r, size := utf8.DecodeRune(s[i:])
		if r == utf8.RuneError && size == 1 {
			out, copied = utf8.AppendRune(append(out, s[copied:i]...), r), i+size
		} else if isControl(r) && !strings.ContainsRune(keep, r) {
			out, copied = append(out, s[copied:i]...), i+size
			for _, unit := range utf16.AppendRune(nil, r) {
				out = fmt.Appendf(out, `\u%04x`, unit)
			}
		}
		i += size - 1
	}
	if copied == 0 {
		return s
	}
	return append(out, s[copied:]...)
}

// NewTable begins a table with this heading. Tabs separate its columns, and Flush prints it.
func NewTable(w io.Writer, heading string) *tabwriter.Writer {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, heading)
	return table
}

// Cell returns s for a table, where a tab would begin another column, and a line break a row.
func Cell(s string) string { return string(escapeControls([]byte(s), "")) }
