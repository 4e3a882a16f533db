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
	if _, err := io.WriteString(w.To, escapeControls(string(p), "\n\t")); err != nil {
		return 0, err
	}
	return len(p), nil
}

func IsTerminal(stream any) bool {
	f, isFile := stream.(*os.File)
	return isFile && isatty.IsTerminal(f.Fd())
}

// isControl reports whether a terminal may do anything else with r than to show it.
func isControl(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp) }

// escapeControls writes control characters as JSON does, except for those in keep. A byte that is
// not UTF-8 becomes U+FFFD.
func escapeControls(s, keep string) string {
	if !utf8.ValidString(s) {
		s = string([]rune(s))
	}
	var out strings.Builder
	copied := 0
	for i, r := range s {
		if r >= ' ' && r <= '~' || !isControl(r) || strings.ContainsRune(keep, r) { // the first test is for speed
			continue
		}
		out.WriteString(s[copied:i])
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&out, `\u%04x`, unit)
		}
		copied = i + utf8.RuneLen(r)
	}
	if copied == 0 {
		return s
	}
	return out.String() + s[copied:]
}

// NewTable begins a table with this heading. Tabs separate its columns, and Flush prints it.
func NewTable(w io.Writer, heading string) *tabwriter.Writer {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, heading)
	return table
}

// Cell returns s for a table, where a tab would begin another column, and a line break a row.
func Cell(s string) string { return escapeControls(s, "") }

// ShellQuoted returns s as one word for a shell. Text with control characters gets the form
// $'a\x09b', which bash, zsh and ksh read.
func ShellQuoted(s string) string {
	if s != "" && strings.Trim(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-/,:@%+") == "" {
		return s
	}
	if utf8.ValidString(s) && !strings.ContainsFunc(s, isControl) {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	var out strings.Builder
	for _, b := range []byte(s) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' {
			fmt.Fprintf(&out, `\x%02x`, b)
		} else {
			out.WriteByte(b)
		}
	}
	return "$'" + out.String() + "'"
}
