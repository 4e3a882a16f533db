package system

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// pointer matches a page that a source names: docs/a.md, docs/a.md#an-anchor or "A heading" in docs/a.md.
// The groups are the heading, the page and the anchor.
var pointer = regexp.MustCompile(`(?:"([^"\n]+?)\\?" in )?\b((?:(?:docs|clients?|examples)/[\w/-]+|CONTRIBUTING|CHANGELOG|SECURITY)\.md)\b(?:#([\w-]+))?`)

// Messages, help texts and the comments of the supplied files send users to pages and headings.
func TestTheHeadingsThatMessagesNameExist(t *testing.T) {
	root := os.DirFS("../../..")
	headings, anchors := 0, 0
	for name, source := range sourcesOfMessages(t, root) {
		for _, m := range pointer.FindAllStringSubmatch(source, -1) {
			heading, anchor := m[1], m[3]
			page, err := fs.ReadFile(root, m[2])
			if err != nil {
				t.Errorf("%s names %s: %v", name, m[2], err)
				continue
			}
			titles := regexp.MustCompile(`(?m)^#+ .*`).FindAllString(fenced.ReplaceAllString(string(page), ""), -1)
			has := func(matches func(title string) bool) bool {
				return slices.ContainsFunc(titles, func(title string) bool { return matches(strings.TrimLeft(title, "# ")) })
			}
			if heading != "" {
				headings++
				// A message may give only the first words of a long heading.
				if !has(func(title string) bool { return strings.HasPrefix(title+" ", heading+" ") }) {
					t.Errorf("%s names the heading %q, which %s does not have", name, heading, m[2])
				}
			}
			if anchor != "" {
				anchors++
				if !has(func(title string) bool { return anchorOf(title) == anchor }) {
					t.Errorf("%s names the anchor #%s, which %s does not have", name, anchor, m[2])
				}
			}
		}
	}
	if headings == 0 || anchors == 0 {
		t.Errorf("the sources name %d headings and %d anchors", headings, anchors)
	}
}

func anchorOf(title string) string {
	return strings.ReplaceAll(regexp.MustCompile(`[^\w -]`).ReplaceAllString(strings.ToLower(title), ""), " ", "-")
}

// sourcesOfMessages returns the text of each file, except for pages, tests, and what is built or installed.
func sourcesOfMessages(t *testing.T, root fs.FS) map[string]string {
	t.Helper()
	sources := map[string]string{}
	orFatal(t, fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		base := path.Base(name)
		if entry.IsDir() && name != "." && (base[0] == '.' || slices.Contains([]string{"testdata", "node_modules", "bin", "dist"}, base)) {
			return fs.SkipDir
		}
		kinds := []string{".go", ".py", ".js", ".mjs", ".ts", ".java", ".sql", ".sh", ".html", ".yaml", ".tpl", ".txt", ".cfg", ".conf", ".service"}
		isSource := slices.Contains(kinds, path.Ext(name)) || path.Dir(name) == "scripts" || base == "Caddyfile"
		if !entry.Type().IsRegular() || !isSource || strings.HasSuffix(name, "_test.go") {
			return nil
		}
		text, err := fs.ReadFile(root, name)
		sources[name] = string(text)
		return err
	}))
	return sources
}
