package released

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

// Data is the data directory of a node of an earlier release, and what that node reported about it.
// The scripts beside the files say how they were made.
type Data struct {
	Dir  string
	Hash string `json:"state_hash"`
	// Release 0.1.0 did not report these, so they are empty there.
	Time   int64             `json:"time"`   // Unix time in ms when it was stopped
	Tokens map[string]string `json:"tokens"` // by their names
}

// dataDir returns the directory with the release's data. It looks upwards from the package under test, because
// the short tests also run without Git.
func (r Release) dataDir(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		all := filepath.Join(dir, "fsm", "testdata", "released")
		if _, err := os.Stat(all); err != nil {
			continue
		}
		if r == All[0] { // it has no directory of its own
			return all
		}
		return filepath.Join(all, r.Version)
	}
	t.Fatal("no directory above this test has fsm/testdata/released")
	return ""
}

// Unpack unpacks the release's data, from fsm/testdata/released, into a new directory. Tests may write to that.
func (r Release) Unpack(t testing.TB) (d Data) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf(`unpack the stored data of %s, which "Publishing a release" in CONTRIBUTING.md says how to make: %v`, r.Version, err)
		}
	}
	from := r.dataDir(t)
	text, err := os.ReadFile(filepath.Join(from, "state.json"))
	check(err)
	check(json.Unmarshal(text, &d))
	packed, err := os.Open(filepath.Join(from, "data.tar.gz"))
	check(err)
	defer packed.Close()
	plain, err := gzip.NewReader(packed)
	check(err)
	dir := t.TempDir()
	for files := tar.NewReader(plain); ; {
		head, err := files.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		check(err)
		path := filepath.Join(dir, filepath.FromSlash(head.Name))
		if head.FileInfo().IsDir() {
			check(os.Mkdir(path, 0o700))
			continue
		}
		content, err := io.ReadAll(files)
		check(err)
		check(os.WriteFile(path, content, 0o600))
	}
	d.Dir = filepath.Join(dir, "data")
	return d
}
