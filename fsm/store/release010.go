//go:build !wasip1

package store

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"slices"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/onced/onced/fsm/store/rowfile"
)

// Releases up to 0.1.0 moved old generations out of Pebble, each into a file (package rowfile). The first
// start of a newer release moves the rows back (importRowFiles). Pebble's keys about these files are:
//
//	'x' number reference  tableDeletedRow: the row at this place of the file counts as deleted
//	'y' number            tableRowFile: the entry that says that the file exists. Its value has the
//	                      number of rows (4 bytes), of keys that the generation ever got (4), and the
//	                      file's digest (8). A checksum comes first (see Seal)
//	'z' number key        tableGeneration: a row in Pebble. The import writes these
const (
	rowsSuffix   = ".rows"
	importSuffix = ".back" // of sstables that Pebble has not ingested yet
)

var importLeftover = regexp.MustCompile(`^(generation-\d{10}\.rows|\d{1,3}\.back)$`)

func (p *Pebble) rowsPath(number uint32) string {
	return p.fs.PathJoin(p.dir, fmt.Sprintf("generation-%010d%s", number, rowsSuffix))
}

type rowFileEntry struct { // what a key 'y' says about its row file
	number, rows uint32
	digest       uint64
}

func rowFileEntries(r iterable) (entries []rowFileEntry, err error) {
	for p, err := range scanRange(r, []byte{tableRowFile}, []byte{tableGeneration}) { // all keys 'y'
		if err != nil {
			return nil, err
		}
		if len(p.Key) != prefixSize {
			return nil, anotherVersion(p.Key)
		}
		entry, err := Unseal(p)
		if err != nil {
			return nil, err
		}
		if len(entry) != 4+4+8 {
			return nil, Corrupt(p.Key, "it is too long or too short")
		}
		entries = append(entries, rowFileEntry{generationNumber(p.Key), binary.BigEndian.Uint32(entry), binary.BigEndian.Uint64(entry[8:])})
	}
	return entries, nil
}

// rows yields the rows of a row file that have not been deleted. With byKey they come in the order of
// their keys. Otherwise they come in that of the file, which is faster.
func (p *Pebble) rows(r iterable, m rowFileEntry, byKey bool) iter.Seq2[Pair, error] {
	return sequence(func(yield func(Pair) bool) error {
		f, err := rowfile.Open(p.fs, p.rowsPath(m.number))
		if err != nil {
			return storeError("open row file", err)
		}
		defer f.Close()
		if f.Number != m.number || f.Rows != m.rows || f.Digest != m.digest {
			return Corrupt([]byte{tableRowFile}, "the row file is not that of its generation")
		}
		live, err := f.References() // the place of each row, in the order of the keys
		if err != nil {
			return storeError("read row file", err)
		}
		deleted := map[uint32]bool{}
		for pair, err := range scanRange(r, generationPrefix(tableDeletedRow, m.number), generationPrefix(tableDeletedRow, m.number+1)) {
			if err != nil {
				return err
			}
			// The zeros keep Uint32 from panicking if the key is damaged and too short.
			deleted[binary.BigEndian.Uint32(append(slices.Clone(pair.Key[prefixSize:]), 0, 0, 0, 0))] = true
		}
		live = slices.DeleteFunc(live, func(ref uint32) bool { return deleted[ref] })
		if len(live)+len(deleted) != int(f.Rows) {
			return Corrupt([]byte{tableDeletedRow}, "it names a row that its generation does not have")
		}
		if !byKey {
			slices.Sort(live)
		}
		for _, ref := range live {
			key, value, err := f.Row(ref)
			if err != nil || !yield(Pair{key, value}) {
				return storeError("read row file", err)
			}
		}
		return nil
	})
}

// importRowFiles brings the rows of all row files back into Pebble, one generation after the other.
func (p *Pebble) importRowFiles() error {
	entries, err := rowFileEntries(p.db)
	if err != nil {
		return err
	}
	p.loading.total.Store(int64(len(entries)))
	for i, m := range entries {
		if i%10 == 0 {
			p.events.log.Info("keys that an earlier release stored in files of its own are read back", "generations", len(entries), "done", i)
		}
		if err := p.importRowFile(m); err != nil {
			return fmt.Errorf("read generation %d back: %w", m.number, err)
		}
		p.loading.read.Add(1)
	}
	for left, err := range scanRange(p.db, []byte{tableDeletedRow}, []byte{tableGeneration}) { // no key 'x' or 'y' may be left
		return cmp.Or(err, Corrupt(left.Key, "it is about a row file that is missing"))
	}
	// A killed process may have left row files that are imported, and sstables that were not ingested.
	return p.removeFiles(importLeftover.MatchString)
}

// importRowFile writes three sstables for Pebble: two delete all keys 'x' and 'y' about the row file,
// and one has its rows. A single sstable would span 'x' to 'z', and overlap other generations.
//
// Pebble ingests the three in one step, and then the row file is deleted. Before that step the
// store is as the old release left it, and after it the row file is no longer needed. So the
// process may be killed at any time.
func (p *Pebble) importRowFile(m rowFileEntry) error {
	from, to := generationPrefix(tableGeneration, m.number), generationPrefix(tableGeneration, m.number+1)
	for _, err := range scanRange(p.db, from, to) { // Pebble must have no key of this generation yet
		return cmp.Or(err, Corrupt(from, "its generation has a row file"))
	}
	var paths []string
	for _, table := range []byte{tableDeletedRow, tableRowFile, tableGeneration} {
		path := p.fs.PathJoin(p.dir, fmt.Sprint(len(paths), importSuffix))
		file, err := p.fs.Create(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			return err
		}
		w := sstable.NewWriter(objstorageprovider.NewFileWritable(file), p.tables)
		if table == tableGeneration {
			err = p.copyRows(w, m)
		} else {
			err = w.DeleteRange(generationPrefix(table, m.number), generationPrefix(table, m.number+1))
		}
		if err = errors.Join(err, w.Close()); err != nil { // Close syncs the table
			return err
		}
		paths = append(paths, path)
	}
	// Nothing else writes to the store yet, so no memtable has to be flushed first.
	if err := p.db.Ingest(context.Background(), paths); err != nil {
		return err
	}
	return p.fs.Remove(p.rowsPath(m.number))
}

func (p *Pebble) copyRows(w *sstable.Writer, m rowFileEntry) error {
	var key []byte
	for row, err := range p.rows(p.db, m, true) { // by key, as an sstable needs them
		if p.loading.stop.Load() {
			return errStopped
		}
		if err != nil {
			return err
		}
		key = appendGenerationKey(key[:0], m.number, row.Key)
		if err := w.Set(key, row.Value); err != nil {
			return err
		}
	}
	return nil
}
