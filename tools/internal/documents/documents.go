// Package documents finds the commands that the documentation shows, so that tests can
// check their arguments.
package documents

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/markdown"
)

// Command is a call of a script in a document.
type Command struct {
	Document, Script string
	Args             []string
}

// Commands returns the calls of the given scripts in README.md, docs and tools/chaos/DESIGN.md, at the
// beginning of a line or in backquotes. Call it from a test in tools/cmd.
func Commands(t testing.TB, scripts ...string) []Command {
	t.Helper()
	names := markdown.Pages(t, "../../../docs")
	// Group 1 is the script. Group 2 is its arguments, up to the line's end, a backquote or a comment.
	call := regexp.MustCompile("(?m)(?:^|`)(" + strings.Join(scripts, "|") + ")( [^`#\n]*)?(?:$|`|#)")
	var all []Command
	for _, name := range append(names, "../../../README.md", "../../chaos/DESIGN.md") {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range call.FindAllStringSubmatch(string(text), -1) {
			all = append(all, Command{name, m[1], strings.Fields(m[2])})
		}
	}
	if len(all) == 0 {
		t.Fatalf("no document shows %s", strings.Join(scripts, " or "))
	}
	return all
}
