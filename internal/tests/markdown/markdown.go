// Package markdown finds the pages of the documentation and checks their links, for tests.
package markdown

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Pages returns the paths of the pages in and below dir.
func Pages(t testing.TB, dir string) []string {
	t.Helper()
	pages, err := find(dir)
	if err != nil {
		t.Fatal(err)
	}
	return pages
}

// generated matches the directories that builds and package managers fill.
var generated = regexp.MustCompile(`^(\..+|node_modules|dist|doc)$`)

func find(dir string) (pages []string, err error) {
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && path != dir && entry.IsDir() && generated.MatchString(entry.Name()) {
			return fs.SkipDir
		}
		if filepath.Ext(path) == ".md" {
			pages = append(pages, path)
		}
		return err
	})
	if err == nil && len(pages) == 0 {
		err = fmt.Errorf("there is no page in %s", dir)
	}
	return pages, err
}

var (
	link        = regexp.MustCompile(`\]\(([^):#]*)#?([^):]*)\)`) // a relative path, and an anchor
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation = regexp.MustCompile(`[^\w\- ]`)
)

// CheckLinks returns an error for each link to a missing file or heading, in the pages in and below dir.
func CheckLinks(dir string) error {
	pages, err := find(dir)
	broken := []error{err}
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			return err
		}
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			target := page
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(page), m[1])
			}
			if err := checkTarget(target, m[2]); err != nil {
				broken = append(broken, fmt.Errorf("a link in %s: %w", page, err))
			}
		}
	}
	return errors.Join(broken...)
}

// checkTarget checks that a file exists, and has the anchor, if one is given. The heading "Path of POST /create"
// has the anchor path-of-post-create.
func checkTarget(file, anchor string) error {
	if _, err := os.Stat(file); err != nil || anchor == "" {
		return err
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	for _, m := range heading.FindAllStringSubmatch(string(text), -1) {
		if strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor {
			return nil
		}
	}
	return fmt.Errorf("%s has no heading #%s", file, anchor)
}
