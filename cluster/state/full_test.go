package state

import (
	"errors"
	"io"
	"io/fs"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
)

// smallDisk fails with errno after space bytes of a snapshot.
type smallDisk struct {
	Disk
	space int64
	errno syscall.Errno
}

func (d smallDisk) Unpack(r io.Reader, path string) error {
	full := iotest.ErrReader(&fs.PathError{Op: "write", Path: path, Err: d.errno})
	return d.Disk.Unpack(io.MultiReader(io.LimitReader(r, d.space), full), path)
}

func TestAFullDiskIsNamedWhileItKeepsASnapshotOut(t *testing.T) {
	s, meta, data := behind(t, 20, 50)
	const space = 1000
	large := s.disk
	wantBlamed := func(when string, want bool) {
		t.Helper()
		if got := s.Receiving(); strings.Contains(got, "A disk is full") != want {
			t.Errorf("%s, it says %q", when, got)
		}
	}
	failWith := func(errno syscall.Errno) {
		t.Helper()
		s.disk = smallDisk{large, space, errno}
		if _, err := deliver(s, meta, data[:space+1]); !errors.Is(err, errno) {
			t.Fatalf("error %v", err)
		}
		s.disk = large
	}

	failWith(syscall.EDQUOT)
	wantBlamed("over its quota", true)
	failWith(syscall.EIO)
	wantBlamed("after another failure", false)
	failWith(syscall.ENOSPC)
	wantBlamed("without space", true)
	s.ApplyBatch(journal(t, 21, 21))
	wantBlamed("when it gets entries instead", false)

	failWith(syscall.ENOSPC)
	k, err := s.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
	check(t, err)
	_, err = k.Write(data[:space])
	check(t, err)
	wantBlamed("early in the next attempt", true)
	_, err = k.Write(data[space:])
	check(t, err)
	wantBlamed("when that gets further", false)
	check(t, k.Close())
	wantBlamed("with the whole snapshot", false)
}
