//go:build !wasip1

package store

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/record"
)

// A truncated manifest may give an older store, but never one that hides keys of the tables that it lists.
func TestATruncatedManifestHidesNoKeys(t *testing.T) {
	dir := t.TempDir()
	for _, key := range []string{"r1", "r2"} { // the second start begins a manifest that lists the table of r1
		p, err := OpenPebble(dir, PebbleOptions{})
		check(t, err)
		fill(t, p, key, "value")
		check(t, errors.Join(p.Sync(), p.Close()))
	}
	check(t, CheckTables(dir))
	manifests, err := filepath.Glob(filepath.Join(dir, "MANIFEST-*"))
	check(t, err)
	path := slices.Max(manifests)
	info, err := os.Stat(path)
	check(t, err)
	for size := info.Size(); size >= 0; size-- {
		check(t, os.Truncate(path, size))
		p, err := OpenDamaged(dir)
		if err != nil {
			if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "MANIFEST") {
				t.Fatalf("with %d bytes: %v", size, err)
			}
			continue
		}
		value, err := p.get(appendGenerationKey(nil, 1, []byte("r1")))
		if check(t, errors.Join(err, p.Close())); value == nil {
			t.Fatalf("with %d bytes of %d, the store opens without r1", size, info.Size())
		}
	}
}

func TestAManifestThatEndsInsideARecordIsDamaged(t *testing.T) {
	dir := t.TempDir()
	for _, marker := range []string{"marker.format-version.000001.024", "marker.manifest.000001.MANIFEST-000001"} {
		check(t, os.WriteFile(filepath.Join(dir, marker), nil, 0o600))
	}
	const block = 32 << 10
	var manifest bytes.Buffer
	w := record.NewWriter(&manifest)
	_, err := w.WriteRecord(make([]byte, block+100))
	check(t, errors.Join(err, w.Close()))
	for _, size := range []int{block - 1, block, block + 1, manifest.Len()} {
		check(t, os.WriteFile(filepath.Join(dir, "MANIFEST-000001"), manifest.Bytes()[:size], 0o600))
		if err := CheckManifest(dir); (err == nil) != (size == manifest.Len()) {
			t.Errorf("with %d bytes of %d: %v", size, manifest.Len(), err)
		}
	}
}
