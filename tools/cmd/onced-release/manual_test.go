package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/onced/onced/internal/tests/markdown"
	"github.com/onced/onced/internal/tests/needs"
)

func TestNoLinkInTheArchiveIsDead(t *testing.T) {
	needs.Program(t, "tar", "tar")
	r := &release{Version: "1.2.3", Source: root, Programs: dirWith(t, fstest.MapFS{"linux/amd64/onced": {}}), Out: t.TempDir()}
	if err := r.pack(); err != nil {
		t.Fatal(err)
	}
	unpacked := t.TempDir()
	run(t, exec.Command("tar", "-xzf", r.Out+"/onced_1.2.3_linux_amd64.tar.gz", "-C", unpacked))
	if err := markdown.CheckLinks(unpacked); err != nil {
		t.Error(err)
	}
}

func TestOnlyLinkedFilesArePacked(t *testing.T) {
	source := dirWith(t, fstest.MapFS{
		"README.md":    {Data: []byte("[a](docs/a.md#top), [here](#here), [web](https://example.com/b.md)")},
		"docs/a.md":    {Data: []byte("[back](../README.md), [shop](../shop/), [again](../shop/main.go)")},
		"docs/b.md":    {Data: []byte("[gone](gone.md)")},
		"shop/main.go": {Data: []byte("handlers[0](request)")},
		"shop/shop.go": {},
	})
	files, err := readLinked(source, "README.md")
	var paths []string
	for _, f := range files {
		paths = append(paths, f.path)
	}
	if got, want := strings.Join(paths, " "), "README.md docs/a.md shop/main.go shop/shop.go"; err != nil || got != want {
		t.Errorf("packed %s (%v), want %s", got, err, want)
	}
	if _, err := readLinked(source, "docs"); err == nil || !strings.Contains(err.Error(), "docs/b.md links to gone.md") {
		t.Errorf("the error for a dead link is %v", err)
	}
}

func dirWith(t *testing.T, files fstest.MapFS) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	return dir
}
