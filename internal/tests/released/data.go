package released

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// Data is what a node of a release stored, and what that node reported about it. It is a directory in
// fsm/testdata/released, where the script make says how it came about.
type Data struct {
	Name     string            // of the directory: the release's version, with "-bolt" if raft-boltdb kept the log
	Hash     string            `json:"state_hash"` // of the store, and of the backup
	TailHash string            `json:"tail_hash"`  // after the log's tail
	Time     int64             `json:"time"`       // Unix time in ms when the node was killed
	Tokens   map[string]string `json:"tokens"`     // by their names

	path string
}

// AllData returns the data of every release, also of one that is not in the table yet.
func AllData(t testing.TB) (all []Data) {
	t.Helper()
	entries, err := os.ReadDir(dataRoot(t))
	must(t, err)
	for _, entry := range entries {
		if entry.IsDir() {
			all = append(all, DataOf(t, entry.Name()))
		}
	}
	return all
}

// DataOf returns the data with this name.
func DataOf(t testing.TB, name string) Data {
	t.Helper()
	d := Data{Name: name, path: filepath.Join(dataRoot(t), name)}
	text, err := os.ReadFile(filepath.Join(d.path, "state.json"))
	must(t, err)
	must(t, json.Unmarshal(text, &d))
	return d
}

// dataRoot looks upwards from the package under test, because the short tests also run without Git.
func dataRoot(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	must(t, err)
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		root := filepath.Join(dir, "fsm", "testdata", "released")
		if _, err := os.Stat(root); err == nil {
			return root
		}
	}
	t.Fatal("no directory above this test has fsm/testdata/released")
	return ""
}

// Unpack returns a new copy of the node's data directory. Tests may write to it.
func (d Data) Unpack(t testing.TB) string {
	t.Helper()
	packed, err := os.ReadFile(filepath.Join(d.path, "data.tar.gz"))
	must(t, err)
	dir := t.TempDir()
	for files := tar.NewReader(gunzip(t, packed)); ; {
		head, err := files.Next()
		if errors.Is(err, io.EOF) {
			return filepath.Join(dir, "data")
		}
		must(t, err)
		path := filepath.Join(dir, filepath.FromSlash(head.Name))
		if head.FileInfo().IsDir() {
			must(t, os.Mkdir(path, 0o700))
			continue
		}
		content, err := io.ReadAll(files)
		must(t, err)
		must(t, os.WriteFile(path, content, 0o600))
	}
}

// Backup returns the backup that the node wrote, or nil if none is kept.
func (d Data) Backup(t testing.TB) []byte {
	t.Helper()
	packed, err := os.ReadFile(filepath.Join(d.path, "backup.gz"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	must(t, err)
	backup, err := io.ReadAll(gunzip(t, packed))
	must(t, err)
	return backup
}

func gunzip(t testing.TB, packed []byte) io.Reader {
	t.Helper()
	plain, err := gzip.NewReader(bytes.NewReader(packed))
	must(t, err)
	return plain
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf(`read the stored data of a release, which "Upgrade tests" in CONTRIBUTING.md says how to make: %v`, err)
	}
}
