package state

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/onced/onced/fsm"
)

func TestOnlyARepeatedReadErrorMarksAStore(t *testing.T) {
	dir, o := filepath.Join(t.TempDir(), "state"), options(t)
	o.OnFatal = func(error) {}
	s, err := Open(dir, o)
	check(t, err)
	defer func() { check(t, s.Close()) }()
	s.ApplyBatch(journal(t, 1, 50))
	check(t, s.sync())
	exitBy := func(op string, wantFound, wantMarked bool) {
		t.Helper()
		_, _ = s.Read(func(*fsm.Machine) (any, error) { return nil, &fs.PathError{Op: op, Err: syscall.EIO} })
		check(t, s.Close())
		s, err = Open(dir, o)
		check(t, err)
		if s.FoundDamage() != wantFound || s.Damaged() != wantMarked {
			t.Fatalf("after a %s error: found %v, marked %v", op, s.FoundDamage(), s.Damaged())
		}
		if !wantMarked {
			<-s.live.data.Loaded()
		}
	}
	exitBy("write", false, false)
	exitBy("read", true, false)
	check(t, s.Scrub(t.Context())) // the disk works again
	exitBy("write", false, false)
	exitBy("read", true, false)
	exitBy("read", true, true)
}

func TestADamagedFileOfRelease050CountsAsAReportIfACheckMadeIt(t *testing.T) {
	for text, wantMarked := range map[string]bool{
		"scrub store file state/store-000001/000005.sst: data is corrupt: checksum mismatch": false,
		"verify state: scan store: data is corrupt: checksum mismatch":                       false,
		"store file state/store-000001/000005.sst: data is corrupt: checksum mismatch":       true,
	} {
		dir := filepath.Join(t.TempDir(), "state")
		s, err := Open(dir, options(t))
		check(t, err)
		s.ApplyBatch(journal(t, 1, 50))
		check(t, os.WriteFile(s.inStore(1, damagedFile), []byte(text+"\n"), 0o600))
		for range 2 {
			check(t, s.Close())
			s, err = Open(dir, options(t))
			check(t, err)
			if !s.FoundDamage() || s.Damaged() != wantMarked {
				t.Errorf("%s: found %v, marked %v", text, s.FoundDamage(), s.Damaged())
			}
		}
		check(t, s.Close())
	}
}
