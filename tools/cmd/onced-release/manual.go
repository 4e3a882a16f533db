package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// manual has patterns for the files and directories that users read or apply. It must match no source
// code: if an archive with Go files is unpacked inside a user's module, "go build ./..." fails there.
var manual = []string{
	"LICENSE", "README.md", "CHANGELOG.md", "SECURITY.md", "docs", "deploy",
	"client/README.md", "clients/README.md", "clients/*/README.md", "examples/README.md", "examples/*/README.md",
	"api/openapi.yaml", "client/ledger.sql",
}

// readManual returns the files of source that the patterns match, with no link to any other file.
func readManual(source string, patterns ...string) ([]file, error) {
	var names []string
	for _, pattern := range patterns {
		matches, err := fs.Glob(os.DirFS(source), pattern)
		if err != nil || len(matches) == 0 {
			return nil, fmt.Errorf("there is no %s in %s", pattern, source)
		}
		names = append(names, matches...)
	}
	var all []file
	for _, name := range names {
		files, err := read(source, name)
		if err != nil {
			return nil, err
		}
		for _, f := range files {
			if path.Ext(f.path) == ".md" {
				if f.data, err = unlink(source, f, names); err != nil {
					return nil, err
				}
			}
			all = append(all, f)
		}
	}
	return all, nil
}

// relativeLink matches a Markdown link to another file, and captures its text and its path without the anchor.
var relativeLink = regexp.MustCompile(`!?\[((?:[^\[\]]|\[[^\[\]]*\])*)\]\(([^):#]+)(?:#[^)]*)?\)`)

// unlink returns the page with plain text for each link that leaves the packed files and directories.
// In docs/start.md, "[the shop](../examples/shop)" becomes "the shop (`examples/shop` in the repository)".
func unlink(source string, page file, packed []string) ([]byte, error) {
	var dead []error
	data := relativeLink.ReplaceAllFunc(page.data, func(link []byte) []byte {
		m := relativeLink.FindStringSubmatch(string(link))
		text, target := m[1], path.Join(path.Dir(page.path), m[2])
		if _, err := fs.Stat(os.DirFS(source), target); err != nil {
			dead = append(dead, fmt.Errorf("%s links to %s: %w", page.path, m[2], err))
		}
		switch {
		case slices.ContainsFunc(packed, func(name string) bool { return strings.HasPrefix(target+"/", name+"/") }):
			return link
		case strings.Trim(text, "`") == target:
			return fmt.Appendf(nil, "`%s` (in the repository)", target)
		default:
			return fmt.Appendf(nil, "%s (`%s` in the repository)", text, target)
		}
	})
	return data, errors.Join(dead...)
}
