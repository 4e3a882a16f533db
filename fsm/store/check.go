//go:build !wasip1

package store

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/record"
)

// This file names the damaged files of a store that is not open.

// ManifestMarker matches the empty file whose name says which MANIFEST is in use.
const ManifestMarker = "marker.manifest.*"

// OpenDamaged opens the store in dir for Readable. Any failure is an ErrCorrupt, unless it IsEnvironmental.
func OpenDamaged(dir string) (*Pebble, error) {
	p, err := OpenPebble(dir, PebbleOptions{ReadOnly: true, Damaged: true, OnFatal: func(error) {}}) // reads return the failure too
	if err == nil && p.hidesWrites() {
		p, err = nil, errors.Join(fmt.Errorf("the MANIFEST in %s is truncated", dir), p.Close())
	}
	if err != nil && !IsEnvironmental(err) {
		err = fmt.Errorf("%w: %w", ErrCorrupt, cmp.Or(CheckManifest(dir), err))
	}
	return p, err
}

// hidesWrites reports whether a table has writes that Pebble takes for future ones, and skips. The first record
// of a manifest lists the tables, and only the second has the last sequence number. If a manifest ends between
// them, Pebble opens it without an error, some keys are missing, and deleted ones are back.
func (p *Pebble) hidesWrites() bool {
	defer p.db.NewSnapshot().Close() // Pebble shows its next sequence number only as that of a snapshot
	next := p.db.Metrics().Snapshots.EarliestSeqNum
	for _, level := range p.db.DebugCurrentVersion().Levels {
		for table := range level.All() {
			if table.LargestSeqNum >= next {
				return true
			}
		}
	}
	return false
}

// CheckTables reads all table files, and returns an ErrCorrupt with those that are damaged or missing. Unlike
// a read of all keys, it covers the Bloom filters, which only a lookup needs.
func CheckTables(dir string) error {
	if markers, _ := fs.Glob(os.DirFS(dir), ManifestMarker); len(markers) == 0 {
		return nil // it opens as an empty store, and the Raft log may still have everything
	}
	p, err := OpenDamaged(dir)
	if err != nil {
		return err
	}
	defer p.Close()
	var found []string
	for _, level := range p.db.DebugCurrentVersion().Levels { // SSTables fails if a file is missing
		for table := range level.All() {
			name := fmt.Sprintf("%s.sst", table.TableBacking.DiskFileNum)
			switch err := p.scrubFile(filepath.Join(dir, name), func(int) error { return nil }); {
			case IsEnvironmental(err):
				return err
			case errors.Is(err, fs.ErrNotExist):
				found = append(found, name+" is in the MANIFEST but missing")
			case err != nil:
				found = append(found, name+" is damaged")
			}
		}
	}
	if len(found) > 0 {
		return fmt.Errorf("%w: in %s, %s", ErrCorrupt, dir, strings.Join(found, ", "))
	}
	return nil
}

// CheckManifest returns what is wrong with Pebble's list of table files, or with the two empty files whose
// names give its format and its number. Pebble reads the list up to the first damage, and silently opens an
// older or empty store. A crash can leave a partial last record too, so the error only explains a loss that
// was found otherwise.
func CheckManifest(dir string) error {
	var markers []string
	for _, pattern := range []string{"marker.format-version.*", ManifestMarker} {
		if markers, _ = fs.Glob(os.DirFS(dir), pattern); len(markers) == 0 {
			return fmt.Errorf("%s is missing", filepath.Join(dir, pattern))
		}
	}
	path := filepath.Join(dir, filepath.Ext(slices.Max(markers))[1:]) // marker.manifest.000002.MANIFEST-000017
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	for records := record.NewReader(f, 0); err == nil; {
		var r io.Reader
		if r, err = records.Next(); err == nil {
			_, err = io.Copy(io.Discard, r) // Next alone misses a record that is cut off at the end of a 32 KiB block
		}
	}
	if err != io.EOF {
		return fmt.Errorf("%s is damaged", path)
	}
	return nil
}
