package backup

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/onced/onced/cluster/state"
)

func TestADamagedBackupIsRefusedAndLeavesNothing(t *testing.T) {
	t.Parallel()
	s, err := state.Open(t.TempDir(), state.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var written bytes.Buffer
	if err := errors.Join(Write(s, &written, nil), s.Close()); err != nil {
		t.Fatal(err)
	}
	whole := written.Bytes()
	if _, err := Restore(t.TempDir(), "n1", &written); err != nil {
		t.Fatalf("the intact backup: %v", err)
	}
	flipped := func(at int) []byte {
		b := bytes.Clone(whole)
		b[at] ^= 1
		return b
	}
	const sum = "its checksum is wrong"
	for name, c := range map[string]struct {
		data []byte
		why  string
	}{
		"empty":                      {nil, "not a backup"},
		"cut in its magic":           {whole[:9], "not a backup"},
		"cut behind its magic":       {whole[:len(magic)], sum},
		"cut in its head":            {whole[:40], sum},
		"cut in the middle":          {whole[:len(whole)/2], sum},
		"without its checksum":       {whole[:len(whole)-32], sum},
		"cut by a byte":              {whole[:len(whole)-1], sum},
		"a byte longer":              {append(bytes.Clone(whole), 0), sum},
		"another magic":              {flipped(3), "not a backup"},
		"another length of the head": {flipped(len(magic) + 3), sum},
		"another head":               {flipped(len(magic) + 8), sum},
		"another state":              {flipped(len(whole) / 2), sum},
		"another checksum":           {flipped(len(whole) - 1), sum},
		"a state that is none":       {sealed([]byte("onced state 1\n\x00\x00\x00\x00")), "cut short"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := Check(bytes.NewReader(c.data)); c.why == sum && !errors.Is(err, errDamaged) {
				t.Errorf("Check returns %v", err)
			}
			missing, empty := filepath.Join(t.TempDir(), "data"), t.TempDir()
			for _, dir := range []string{missing, empty} {
				if _, err := Restore(dir, "n1", iotest.HalfReader(bytes.NewReader(c.data))); err == nil || !strings.Contains(err.Error(), c.why) {
					t.Errorf("error %v, want %q in it", err, c.why)
				}
			}
			if _, err := os.Lstat(missing); !os.IsNotExist(err) {
				t.Errorf("the data directory was left: %v", err)
			}
			if left, err := os.ReadDir(empty); err != nil || len(left) > 0 {
				t.Errorf("in the data directory %v was left (%v)", left, err)
			}
		})
	}
}

// sealed returns a backup of content with a correct head and checksum.
func sealed(content []byte) []byte {
	head := fmt.Sprintf(`{"size":%d}`, len(content))
	b := append([]byte(magic), 0, 0, 0, byte(len(head)))
	b = append(append(b, head...), content...)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}
