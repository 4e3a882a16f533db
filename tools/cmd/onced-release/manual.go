package main

import (
	"fmt"
	"path"
	"regexp"
)

// relativeLink matches a Markdown link to another file, and captures its path without the anchor.
var relativeLink = regexp.MustCompile(`\]\(([^):#]+)(?:#[^)]*)?\)`)

// readLinked returns the named files and directories of source, and all that their pages link to, so
// that no link is dead in a package. For example, docs/README.md links to examples/README.md, which
// links to the directory examples/django: all files of that directory are returned too.
func readLinked(source string, names ...string) ([]file, error) {
	var all []file
	seen := map[string]bool{}
	add := func(name string) error {
		files, err := read(source, name)
		for _, f := range files {
			if !seen[f.path] {
				seen[f.path] = true
				all = append(all, f)
			}
		}
		return err
	}
	for _, name := range names {
		if err := add(name); err != nil {
			return nil, err
		}
	}
	for i := 0; i < len(all); i++ { // all grows meanwhile
		page := all[i]
		if path.Ext(page.path) != ".md" {
			continue
		}
		for _, link := range relativeLink.FindAllStringSubmatch(string(page.data), -1) {
			if err := add(path.Join(path.Dir(page.path), link[1])); err != nil {
				return nil, fmt.Errorf("%s links to %s, which cannot be packed: %w", page.path, link[1], err)
			}
		}
	}
	return all, nil
}
