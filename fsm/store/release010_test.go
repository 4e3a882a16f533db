//go:build !wasip1

package store

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// releasedStore returns a disk with the store "db" of testdata/released, and the hash that the
// release gave for its state. Most of its keys are in row files.
func releasedStore(t *testing.T) (disk *vfs.MemFS, hash string) {
	t.Helper()
	packed, err := os.Open("testdata/released/0.1.0/data.tar.gz")
	check(t, err)
	defer packed.Close()
	plain, err := gzip.NewReader(packed)
	check(t, err)
	disk = vfs.NewCrashableMem()
	check(t, disk.MkdirAll("db", 0o700))
	for files := tar.NewReader(plain); ; {
		head, err := files.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		check(t, err)
		name, ok := strings.CutPrefix(head.Name, "data/state/store-000001/")
		if !ok || name == "" {
			continue
		}
		content, err := io.ReadAll(files)
		check(t, err)
		putFile(t, disk, disk.PathJoin("db", name), content)
	}
	for _, dir := range []string{"db", ""} {
		d, err := disk.OpenDir(dir)
		check(t, err)
		check(t, errors.Join(d.Sync(), d.Close()))
	}
	var state struct {
		Hash string `json:"state_hash"`
	}
	text, err := os.ReadFile("testdata/released/0.1.0/state.json")
	check(t, err)
	check(t, json.Unmarshal(text, &state))
	return disk, state.Hash
}

func putFile(t *testing.T, fs vfs.FS, path string, content []byte) {
	t.Helper()
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	check(t, err)
	_, err = f.Write(content)
	check(t, errors.Join(err, f.Sync(), f.Close()))
}

// HashState and VerifyState are those of a machine on p. machine_test.go sets them, since the tests in
// this package cannot import package fsm.
var (
	HashState   func(p *Pebble) ([32]byte, error)
	VerifyState func(p *Pebble) error
)

// wantState checks the hash of p's state, and closes p.
func wantState(t *testing.T, p *Pebble, hash string) {
	t.Helper()
	got, err := HashState(p)
	check(t, errors.Join(err, VerifyState(p), p.Close()))
	if hex.EncodeToString(got[:]) != hash {
		t.Errorf("the state has hash %x, want %s", got, hash)
	}
}

// rowFiles returns the files of the release that are left.
func rowFiles(t *testing.T, disk vfs.FS) []string {
	t.Helper()
	names, err := disk.List("db")
	check(t, err)
	return slices.DeleteFunc(names, func(name string) bool {
		return !strings.HasSuffix(name, rowsSuffix) && !strings.HasSuffix(name, importSuffix)
	})
}

func TestWhatTheReleaseStoredOpensWhole(t *testing.T) {
	disk, hash := releasedStore(t)
	files := len(rowFiles(t, disk))
	if files < 10 {
		t.Fatalf("the release has left %d row files", files)
	}
	p, err := OpenPebble("db", PebbleOptions{FS: disk, ReadOnly: true})
	check(t, err)
	check(t, errors.Join(VerifyState(p), p.Close()))
	if left := len(rowFiles(t, disk)); left != files {
		t.Errorf("there are %d files after a check, and there were %d", left, files)
	}
	for range 2 {
		p, err := OpenPebble("db", PebbleOptions{FS: disk})
		check(t, err)
		<-p.Loaded()
		if read, all := p.Loading(); read != all || read < files {
			t.Errorf("%d of %d generations were read, and there were %d files", read, all, files)
		}
		wantState(t, p, hash)
		if left := rowFiles(t, disk); len(left) > 0 {
			t.Errorf("%q are left over", left)
		}
		files = 1
	}
}

// Before each change on the disk, the disk crashes, and what is left is opened.
func TestReadingBackMayBeCutOffAnywhere(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long")
	}
	disk, hash := releasedStore(t)
	var steps atomic.Int64
	crashes := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsRead {
			return nil
		}
		step := int(steps.Add(1))
		if step > 100 && step%7 > 0 { // the later generations are read back as the first ones
			return nil
		}
		left := disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: step % 3 * 50, RNG: rand.New(rand.NewPCG(uint64(step), 0))})
		p, err := OpenPebble("db", PebbleOptions{FS: left})
		check(t, err)
		wantState(t, p, hash)
		return nil
	}))
	p, err := OpenPebble("db", PebbleOptions{FS: crashes})
	check(t, err)
	wantState(t, p, hash)
	t.Logf("%d steps", steps.Load())
}

func TestReadingBackEndsWithTheStore(t *testing.T) {
	disk, hash := releasedStore(t)
	begun, goOn := make(chan struct{}), make(chan struct{})
	var files atomic.Int64
	held := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, importSuffix) && files.Add(1) == 5 {
			close(begun)
			<-goOn
		}
		return nil
	}))
	p, err := OpenPebble("db", PebbleOptions{FS: held, OnFatal: func(err error) { t.Errorf("a store that is closed failed: %v", err) }})
	check(t, err)
	asked := make(chan error)
	go func() {
		_, err := p.Get([]byte("r"))
		asked <- err
	}()
	<-begun
	p.loading.stop.Store(true)
	close(goOn)
	check(t, p.Close())
	if err := <-asked; !errors.Is(err, errStopped) {
		t.Errorf("who asked for a key meanwhile is told %v", err)
	}
	if len(rowFiles(t, disk)) == 0 {
		t.Error("all was read back")
	}
	p, err = OpenPebble("db", PebbleOptions{FS: disk})
	check(t, err)
	wantState(t, p, hash)
}

func TestDamageToWhatTheReleaseStored(t *testing.T) {
	path := (&Pebble{fs: vfs.NewMem(), dir: "db"}).rowsPath
	content := func(t *testing.T, fs vfs.FS, path string) []byte {
		f, err := fs.Open(path)
		check(t, err)
		data, err := io.ReadAll(f)
		check(t, errors.Join(err, f.Close()))
		return data
	}
	second := generationPrefix(tableRowFile, 2)
	for _, test := range []struct {
		name   string
		damage func(t *testing.T, db *pebble.DB, fs vfs.FS, entry []byte) error
		says   string
	}{
		{"a bit of an entry flips", func(_ *testing.T, db *pebble.DB, _ vfs.FS, entry []byte) error {
			entry[5] ^= 4
			return db.Set(second, entry, pebble.NoSync)
		}, "digest differs"},
		{"the file of another generation", func(t *testing.T, _ *pebble.DB, fs vfs.FS, _ []byte) error {
			putFile(t, fs, path(2), content(t, fs, path(3)))
			return nil
		}, "not that of its generation"},
		{"a bit of a row flips", func(t *testing.T, _ *pebble.DB, fs vfs.FS, _ []byte) error {
			data := content(t, fs, path(2))
			data[100] ^= 1
			putFile(t, fs, path(2), data)
			return nil
		}, "the checksum of a block differs"},
		{"no file", func(_ *testing.T, _ *pebble.DB, fs vfs.FS, _ []byte) error { return fs.Remove(path(2)) }, "not exist"},
		{"keys beside a file", func(_ *testing.T, db *pebble.DB, _ vfs.FS, _ []byte) error {
			return db.Set(appendGenerationKey(nil, 2, []byte("rx")), []byte("v"), pebble.NoSync)
		}, "its generation has a row file"},
		{"a deleted row that is none", func(_ *testing.T, db *pebble.DB, _ vfs.FS, _ []byte) error {
			return db.Set(append(generationPrefix(tableDeletedRow, 2), 0, 0, 1, 0), make([]byte, 4), pebble.NoSync)
		}, "a row that its generation does not have"},
		{"a deleted row of no file", func(_ *testing.T, db *pebble.DB, _ vfs.FS, _ []byte) error {
			return db.Set(append(generationPrefix(tableDeletedRow, 99), 0, 0, 0, 1), make([]byte, 4), pebble.NoSync)
		}, "a row file that is missing"},
	} {
		t.Run(test.name, func(t *testing.T) {
			disk, _ := releasedStore(t)
			db, err := pebble.Open("db", damaging(t, disk))
			check(t, err)
			entry, held, err := db.Get(second)
			check(t, err)
			entry = bytes.Clone(entry)
			check(t, errors.Join(held.Close(), test.damage(t, db, disk, entry), db.Flush(), db.Close()))
			told := make(chan error, 1)
			p, err := OpenPebble("db", PebbleOptions{FS: disk, OnFatal: func(err error) { told <- err }})
			check(t, err)
			if value, err := p.Get([]byte("r")); err == nil || !strings.Contains(err.Error(), test.says) {
				t.Errorf("who asks for a key is told %q, %v; want %q", value, err, test.says)
			}
			if err := <-told; !strings.Contains(err.Error(), test.says) {
				t.Errorf("it fails with %v, want %q", err, test.says)
			}
			check(t, p.Close())
		})
	}
}
