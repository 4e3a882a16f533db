// Package released builds programs of earlier releases from the history of the repository, and
// unpacks data that they stored. Tests of upgrades run them together with the current program.
package released

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

// Need ends a test that builds releases, if the tests are to be short or the history is missing.
func Need(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("it builds releases")
	}
	needs.Program(t, "git", "git")
	if _, err := git(".", "cat-file", "-e", All[0].Commit); err != nil {
		needs.Unmet(t, "this test needs a clone with the whole history (git fetch --unshallow): %v", err)
	}
}

// Sources returns the directory with the released sources. They stay in .tools.
func (r Release) Sources() (string, error) {
	top, err := git(".", "rev-parse", "--show-toplevel")
	if err != nil {
		return "", fmt.Errorf("find the repository: %w", err)
	}
	root := strings.TrimSpace(string(top))
	dir := filepath.Join(root, ".tools", "released-"+r.Commit[:7])
	return filepath.Join(dir, "src"), r.unpack(root, dir)
}

// Build builds a program of the release and returns its path. program is a package of the released
// sources, such as ./cmd/onced, or the absolute path of a current Go file that uses the released
// packages. tags are build tags. Programs stay in .tools, so only the first call on a machine takes
// long.
func (r Release) Build(program string, tags ...string) (string, error) {
	src, err := r.Sources()
	if err != nil {
		return "", fmt.Errorf("build the release: %w", err)
	}
	name := append([]string{strings.TrimSuffix(filepath.Base(program), ".go")}, tags...)
	path := filepath.Join(src, "../bin", strings.Join(name, "-"))
	build := exec.Command("go", "build", "-tags", strings.Join(tags, ","), "-o", path, program)
	build.Dir = src
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s of the release: %w\n%s", program, err, out)
	}
	return path, nil
}

// unpack writes the released sources of the repository at root to dir/src, unless they are there
// already.
func (r Release) unpack(root, dir string) error {
	src := filepath.Join(dir, "src")
	if _, err := os.Stat(src); err == nil {
		return nil
	}
	if _, err := git(root, "cat-file", "-e", r.Commit); err != nil {
		return fmt.Errorf("this clone does not have its commit, %.7s: fetch the whole history (git fetch --unshallow)", r.Commit)
	}
	packed, err := git(root, "archive", "--format=zip", r.Commit)
	if err != nil {
		return err
	}
	files, err := zip.NewReader(bytes.NewReader(packed), int64(len(packed)))
	if err != nil {
		return fmt.Errorf("unpack its sources: %w", err)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	half, err := os.MkdirTemp(dir, "half-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(half)
	if err := extract(filepath.Join(half, "src"), files); err != nil {
		return fmt.Errorf("unpack its sources: %w", err)
	}
	err = os.Rename(filepath.Join(half, "src"), src)
	if errors.Is(err, fs.ErrExist) { // another process has done it meanwhile
		return nil
	}
	return err
}

// extract writes files to dir. os.CopyFS alone fails at a symbolic link in a zip file.
func extract(dir string, files *zip.Reader) error {
	all := slices.Clone(files.File)
	files.File = slices.DeleteFunc(files.File, isLink)
	if err := os.CopyFS(dir, files); err != nil {
		return err
	}
	for _, file := range all {
		if !isLink(file) {
			continue
		}
		content, err := file.Open()
		if err != nil {
			return err
		}
		target, err := io.ReadAll(content)
		if err := errors.Join(err, content.Close(), os.Symlink(string(target), filepath.Join(dir, file.Name))); err != nil {
			return err
		}
	}
	return nil
}

func isLink(file *zip.File) bool { return file.Mode()&fs.ModeSymlink != 0 }

// git runs git in dir. It also works if the repository belongs to another user.
func git(dir string, args ...string) ([]byte, error) {
	out, err := exec.Command("git", append([]string{"-C", dir, "-c", "safe.directory=*"}, args...)...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("git %s: %w: %s", args[0], err, bytes.TrimSpace(exit.Stderr))
	}
	return out, err
}
