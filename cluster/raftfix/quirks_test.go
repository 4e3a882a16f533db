package raftfix

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const page = "QUIRKS.md"

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestThePageIsAboutTheVersionOfRaftInUse(t *testing.T) {
	used := regexp.MustCompile(`hashicorp/raft (v\S+)`).FindStringSubmatch(read(t, "../../go.mod"))
	title, _, _ := strings.Cut(read(t, page), "\n")
	if used == nil || !strings.Contains(title, "hashicorp/raft "+used[1]+" ") {
		t.Errorf("go.mod has %q, and cluster/raftfix/%s is about another version (%q): that page says what to do", used, page, title)
	}
}

// sources returns the Go files of package cluster and those under it, by path.
func sources(t *testing.T) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, ".go") {
			files[path] = read(t, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestEveryQuirkIsHandledAndTested(t *testing.T) {
	tests := map[string]bool{}
	for _, content := range sources(t) {
		for _, name := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllStringSubmatch(content, -1) {
			tests[name[1]] = true
		}
	}
	// A quirk is an item of a list. The item below it names the files and the tests.
	quirks := regexp.MustCompile(`(?m)^- .*(\n  .*)*`).FindAllString(read(t, page), -1)
	for _, item := range quirks {
		quirk, handling, _ := strings.Cut(item, "\n  - ")
		for _, file := range regexp.MustCompile(`\]\((.*?)\)`).FindAllStringSubmatch(handling, -1) {
			if _, err := os.Stat(file[1]); err != nil {
				t.Errorf("%v, for the quirk\n%s", err, quirk)
			}
		}
		named := regexp.MustCompile("`(Test\\w+)`").FindAllStringSubmatch(handling, -1)
		if len(named) == 0 {
			t.Errorf("no test for the quirk\n%s", quirk)
		}
		for _, name := range named {
			if !tests[name[1]] {
				t.Errorf("there is no %s, for the quirk\n%s", name[1], quirk)
			}
		}
	}
	if len(quirks) == 0 {
		t.Error("the page lists no quirk")
	}
}

func TestWhatMisleadsIsNotCalled(t *testing.T) {
	misleads := regexp.MustCompile(`\.(VerifyLeader|AppliedIndex)\(`)
	for path, content := range sources(t) {
		if call := misleads.FindString(content); call != "" && !strings.HasSuffix(path, "_test.go") {
			t.Errorf("%s calls %s): %s says why not to", path, call, page)
		}
	}
}
