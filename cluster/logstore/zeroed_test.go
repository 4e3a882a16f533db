package logstore

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
)

const zeroedSize = 1<<20 + 512 // more than one step of writing

func newTestZeroed(t *testing.T, dir string) *zeroedFS {
	t.Helper()
	z, err := newZeroedFS(privateFS{fs.New()}, dir, zeroedSize)
	check(t, err)
	t.Cleanup(func() { check(t, z.close()) })
	return z
}

// wantsZeros checks that the file is a segment of zeros, which only its owner can read.
func wantsZeros(t *testing.T, path string) {
	t.Helper()
	data, err := os.ReadFile(path)
	check(t, err)
	if !bytes.Equal(data, make([]byte, zeroedSize)) {
		t.Errorf("%s holds %d bytes that are not all zero, or not %d", path, len(data), zeroedSize)
	}
	info, err := os.Stat(path)
	check(t, err)
	if info.Mode().Perm() != 0o600 {
		t.Errorf("%s has mode %v", path, info.Mode())
	}
}

func TestSegmentsAreMadeOfWrittenZeros(t *testing.T) {
	dir := t.TempDir()
	check(t, os.WriteFile(filepath.Join(dir, spareFile), []byte("half made, by one that was killed"), 0o600))
	z := newTestZeroed(t, dir)
	for _, name := range []string{"1.wal", "2.wal", "3.wal"} {
		f, err := z.Create(dir, name, zeroedSize)
		check(t, err)
		check(t, f.Sync())
		check(t, f.Close())
		wantsZeros(t, filepath.Join(dir, name))
		z.wg.Wait() // the next one is ready
		wantsZeros(t, z.sparePath())
	}
}

// wantsOrdinary checks that a segment is made without a spare.
func wantsOrdinary(t *testing.T, z *zeroedFS, name string) {
	t.Helper()
	f, err := z.Create(z.dir, name, zeroedSize)
	check(t, err)
	check(t, f.Sync())
	check(t, f.Close())
	if !exists(z.dir, name) {
		t.Error("there is no segment")
	}
}

func TestASegmentDoesNotWaitForTheSpare(t *testing.T) {
	z := newTestZeroed(t, t.TempDir())
	<-z.spare // as if it were still being filled
	wantsOrdinary(t, z, "1.wal")
}

func TestASpareThatCannotBeMadeIsDoneWithout(t *testing.T) {
	z := newTestZeroed(t, t.TempDir())
	<-z.spare
	check(t, os.Remove(z.sparePath()))
	check(t, os.Mkdir(z.sparePath(), 0o700)) // in the place of the next one
	z.startSpare()
	z.wg.Wait()
	wantsOrdinary(t, z, "1.wal")
}

func TestASpareThatIsLostIsDoneWithout(t *testing.T) {
	z := newTestZeroed(t, t.TempDir())
	check(t, os.Remove(z.sparePath()))
	wantsOrdinary(t, z, "1.wal")
}

func TestANameThatIsTakenIsRefused(t *testing.T) {
	dir := t.TempDir()
	z := newTestZeroed(t, dir)
	check(t, os.WriteFile(filepath.Join(dir, "1.wal"), []byte("entries"), 0o600))
	if f, err := z.Create(dir, "1.wal", zeroedSize); err == nil {
		t.Errorf("made %v over a file that was there", f)
	}
	data, err := os.ReadFile(filepath.Join(dir, "1.wal"))
	check(t, err)
	if string(data) != "entries" {
		t.Errorf("the file that was there holds %d other bytes", len(data))
	}
}

func TestClosingLeavesNoSpare(t *testing.T) {
	dir := t.TempDir()
	z := newTestZeroed(t, dir)
	f, err := z.Create(dir, "1.wal", zeroedSize)
	check(t, err)
	check(t, f.Close())
	check(t, z.close())
	if exists(z.sparePath()) {
		t.Error("the spare is still there")
	}
}

// The first sync writes all of a file, and later ones only its data. Both must write what
// was appended, and fail on a closed file.
func TestASegmentIsSyncedWhole(t *testing.T) {
	dir := t.TempDir()
	z := newTestZeroed(t, dir)
	for _, open := range []func() (types.WritableFile, error){
		func() (types.WritableFile, error) { return z.Create(dir, "1.wal", zeroedSize) },
		func() (types.WritableFile, error) { return z.OpenWriter(dir, "1.wal") },
	} {
		f, err := open()
		check(t, err)
		for _, want := range []string{"first", "again"} {
			_, err := f.WriteAt([]byte(want), 100)
			check(t, err)
			check(t, f.Sync())
			data, err := os.ReadFile(filepath.Join(dir, "1.wal"))
			check(t, err)
			if got := data[100:105]; string(got) != want {
				t.Errorf("after a sync it has %q, want %q", got, want)
			}
		}
		check(t, f.Close())
		if f.Sync() == nil {
			t.Error("a closed file can be synced")
		}
	}
}

// If a segment's name is not synced, a power cut can lose the file with all its entries. The test moves
// the directory away: a sync of the open file still succeeds then, and only a sync of the directory fails.
func TestASegmentIsNotSyncedUntilItsNameIs(t *testing.T) {
	dir := t.TempDir()
	z := newTestZeroed(t, dir)
	fromSpare, err := z.Create(dir, "1.wal", zeroedSize)
	check(t, err)
	z.wg.Wait()
	reopened, err := z.OpenWriter(dir, "1.wal") // a killed process may never have synced it
	check(t, err)
	for name, f := range map[string]types.WritableFile{"made of the spare": fromSpare, "reopened": reopened} {
		check(t, os.Rename(dir, dir+".away"))
		for range 2 { // a failed sync does not count
			if f.Sync() == nil {
				t.Errorf("a segment that was %s is synced without its directory", name)
			}
		}
		check(t, os.Rename(dir+".away", dir))
		check(t, f.Sync())
		check(t, f.Close())
	}
}
