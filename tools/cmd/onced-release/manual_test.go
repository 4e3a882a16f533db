package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/onced/onced/internal/tests/markdown"
	"github.com/onced/onced/internal/tests/needs"
)

func TestTheArchiveHasNoDeadLinkAndNoSourceCode(t *testing.T) {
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
	listed := run(t, exec.Command("tar", "-tzf", r.Out+"/onced_1.2.3_linux_amd64.tar.gz"))
	if code := regexp.MustCompile(`(?m)^.*\.(go|mod|patch|py|m?js|ts|java)$`).FindAllString(listed, -1); code != nil {
		t.Errorf("the archive has source code: %s", code)
	}
}

func TestALinkToAFileThatIsNotPackedBecomesText(t *testing.T) {
	const kept = "[back](../README.md#top), [all](../docs/), [here](#here), [web](https://example.com/b.md)"
	for page, want := range map[string]string{
		kept:                                 kept,
		"[1] and [the\nshop](../shop/)":      "[1] and the\nshop (`shop` in the repository)",
		"[`args[0]`](../shop/main.go#L3)":    "`args[0]` (`shop/main.go` in the repository)",
		"[`shop/main.go`](../shop/main.go)":  "`shop/main.go` (in the repository)",
		"![a chart](../docs-draft/plot.svg)": "a chart (`docs-draft/plot.svg` in the repository)",
	} {
		source := dirWith(t, fstest.MapFS{"README.md": {}, "docs/a.md": {Data: []byte(page)}, "shop/main.go": {}, "docs-draft/plot.svg": {}})
		files, err := readManual(source, "docs", "*.md")
		if err != nil || len(files) != 2 {
			t.Fatalf("%q: %d files, want the 2 pages: %v", page, len(files), err)
		}
		if got := string(files[0].data); got != want {
			t.Errorf("%q becomes %q, want %q", page, got, want)
		}
	}
}

func TestAMissingPageIsAnError(t *testing.T) {
	source := dirWith(t, fstest.MapFS{"docs/b.md": {Data: []byte("[gone](gone.md)")}})
	for pattern, want := range map[string]string{"docs": "docs/b.md links to gone.md", "LICENSE": "there is no LICENSE"} {
		if _, err := readManual(source, pattern); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error is %v, want %s", err, want)
		}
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
