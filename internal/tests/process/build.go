package process

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
)

// Onced returns the path of the program as users run it.
var Onced = Program("onced", "build", ".", "./cmd/onced")

// Program returns a function that builds a program, on its first call, and returns its path. It runs
// `go COMMAND -o PATH ARGS...` in dir, which is relative to the root of the repository.
//
// The program is .tools/programs/NAME. So the tests of all packages share it, and go links it again
// only when its sources have changed.
func Program(name, command, dir string, args ...string) func() (string, error) {
	return sync.OnceValues(func() (string, error) {
		out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/onced/onced").Output()
		if err != nil {
			return "", fmt.Errorf("find the repository: %w", err)
		}
		root := string(bytes.TrimSpace(out))
		dependOnSources(root)
		path := filepath.Join(root, ".tools", "programs", name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return "", err
		}
		lock, err := os.Create(path + ".lock") // the tests of another package may be building it
		if err != nil {
			return "", err
		}
		defer lock.Close()
		if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
			return "", fmt.Errorf("lock %s: %w", lock.Name(), err)
		}
		if out, err := exec.Command("go", slices.Concat([]string{command, "-C", filepath.Join(root, dir), "-o", path}, args)...).CombinedOutput(); err != nil {
			return "", fmt.Errorf("build %s: %w\n%s", name, err, out)
		}
		return path, nil
	})
}

// dependOnSources reads every directory of the repository. go test sees only what the test itself
// reads. Otherwise it would report a cached result after a change to a program that the test builds.
func dependOnSources(root string) {
	_ = fs.WalkDir(os.DirFS(root), ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && path != "." && (strings.HasPrefix(entry.Name(), ".") || entry.Name() == "node_modules") {
			return fs.SkipDir
		}
		return nil
	})
}
