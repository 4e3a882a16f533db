//go:build !wasip1

package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// indexFile describes the index file of a full generation (see indexing). The file is written once, and
// is a sequence of pages. For 131,072 keys with two search terms (Terms) each:
//
//	page 0          1 MiB       the hash of each key: all that a start reads
//	page 1          some 40 KiB the first key of each run. A run is 256 keys in a row, or fewer if large
//	pages 2 to 258  6 KiB each  terms, spread by their hash: 4 bytes of the hash, and the number of a run
//
// So a search for a term reads one page, and then only the runs that it names.
//
// The file has no header. This description is stored in Pebble, with the digest of each page. So a
// page that is damaged, cut short, or of another generation, store or time is never used.
type indexFile struct {
	keys, size int // how many keys it lists, and their bytes with those of their values
	pages      []page
}

type page struct {
	offset, length int
	digest         uint64
}

const (
	// indexVersion must change with the format of the file, the hash of keys, or what Terms returns.
	// A file of another version is written again.
	indexVersion = 1
	indexSuffix  = ".index"

	hashesPage, runsPage, firstTermsPage = 0, 1, 2

	keysPerTermsPage  = 512
	runKeys, runBytes = 256, 1 << 20
)

func indexName(number uint32) string { return fmt.Sprintf("generation-%010d%s", number, indexSuffix) }

var anyIndexName = regexp.MustCompile(`^generation-\d{10}\.index$`)

func (p *Pebble) indexPath(g *generation) string { return p.fs.PathJoin(p.dir, indexName(g.number)) }

// termsPage returns the page that has the term with hash h, in a file with this many pages.
func termsPage(h uint64, pages int) int {
	return firstTermsPage + int(h>>32%uint64(pages-firstTermsPage))
}

// indexWriter makes the pages of an index file from the keys of a generation, in their order.
type indexWriter struct {
	hash  func([]byte) uint64
	terms Terms
	file  indexFile
	pages [][]byte

	runs                   int // how many have begun
	runEndKeys, runEndSize int // the current run ends when file.keys or file.size reaches these
}

func newIndexWriter(keys int, hash func([]byte) uint64, terms Terms) *indexWriter {
	w := &indexWriter{hash: hash, terms: terms, pages: make([][]byte, firstTermsPage+1+keys/keysPerTermsPage)}
	w.pages[hashesPage] = make([]byte, 0, 8*keys)
	return w
}

// add adds a key. size is that of key and value.
func (w *indexWriter) add(key []byte, size int) {
	if w.file.keys >= w.runEndKeys || w.file.size >= w.runEndSize {
		w.pages[runsPage] = append(binary.AppendUvarint(w.pages[runsPage], uint64(len(key))), key...)
		w.runs, w.runEndKeys, w.runEndSize = w.runs+1, w.file.keys+runKeys, w.file.size+runBytes
	}
	w.file.keys++
	w.file.size += size
	w.pages[hashesPage] = binary.BigEndian.AppendUint64(w.pages[hashesPage], w.hash(key))
	for _, term := range w.terms(key) {
		h := w.hash(term)
		to := &w.pages[termsPage(h, len(w.pages))]
		*to = binary.AppendUvarint(binary.BigEndian.AppendUint32(*to, uint32(h)), uint64(w.runs-1))
	}
}

// write writes the file. It does not sync the directory: a file that a power cut loses is written again.
func (w *indexWriter) write(fs vfs.FS, path string) (*indexFile, error) {
	file := w.file
	for _, content := range w.pages {
		file.addPage(len(content), xxhash.Sum64(content))
	}
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified) // a new file, so hard links keep the old one
	if err != nil {
		return nil, err
	}
	_, err = f.Write(slices.Concat(w.pages...))
	return &file, errors.Join(err, f.Sync(), f.Close())
}

func (x *indexFile) addPage(length int, digest uint64) {
	x.pages = append(x.pages, page{x.length(), length, digest})
}

// length returns the size of the file in bytes. x may be nil.
func (x *indexFile) length() int {
	if x == nil || len(x.pages) == 0 {
		return 0
	}
	last := x.pages[len(x.pages)-1]
	return last.offset + last.length
}

// numbers returns x as it is stored in Pebble: version, keys, size, and length and digest of each page.
func (x *indexFile) numbers() []uint64 {
	all := []uint64{indexVersion, uint64(x.keys), uint64(x.size)}
	for _, p := range x.pages {
		all = append(all, uint64(p.length), p.digest)
	}
	return all
}

// parseIndexFile is the inverse of numbers.
func parseIndexFile(numbers []uint64) (*indexFile, error) {
	if len(numbers) < 3+2*(firstTermsPage+1) || len(numbers)%2 == 0 || numbers[0] != indexVersion {
		return nil, errors.New("it is of another version")
	}
	x := &indexFile{keys: int(numbers[1]), size: int(numbers[2])}
	for p := range slices.Chunk(numbers[3:], 2) {
		x.addPage(int(p[0]), p[1])
	}
	return x, nil
}

// read reads page i from f into buffer, and checks it.
func (x *indexFile) read(f vfs.File, i int, buffer []byte) ([]byte, error) {
	p := x.pages[i]
	content := slices.Grow(buffer[:0], p.length)[:p.length]
	if n, err := f.ReadAt(content, int64(p.offset)); n < len(content) {
		return nil, fmt.Errorf("read page %d: %w", i, err)
	}
	if xxhash.Sum64(content) != p.digest {
		return nil, fmt.Errorf("page %d is not as it was written", i)
	}
	return content, nil
}

// span is the keys in [from, to). A nil bound is no bound.
type span struct{ from, to []byte }

// allKeys are the spans of a whole generation.
var allKeys = []span{{}}

// find returns the runs that may have a term with one of these hashes, in order.
func (x *indexFile) find(f vfs.File, hashes []uint64) ([]span, error) {
	var runs []int
	for _, h := range hashes {
		terms, err := x.read(f, termsPage(h, len(x.pages)), nil)
		if err != nil {
			return nil, err
		}
		for len(terms) > 0 {
			run, n := binary.Uvarint(terms[4:])
			if binary.BigEndian.Uint32(terms) == uint32(h) {
				runs = append(runs, int(run))
			}
			terms = terms[4+n:]
		}
	}
	if len(runs) == 0 {
		return nil, nil
	}
	content, err := x.read(f, runsPage, nil)
	if err != nil {
		return nil, err
	}
	var firstKeys [][]byte
	for len(content) > 0 {
		length, n := binary.Uvarint(content)
		firstKeys, content = append(firstKeys, content[n:][:length]), content[n:][length:]
	}
	firstKeys = append(firstKeys, nil) // the last run has no end
	slices.Sort(runs)
	var spans []span
	for _, run := range slices.Compact(runs) {
		spans = append(spans, span{firstKeys[run], firstKeys[run+1]})
	}
	return spans, nil
}

// within returns the part of s that is in limits, and whether there is one.
func (s span) within(limits span) (span, bool) {
	if bytes.Compare(limits.from, s.from) > 0 {
		s.from = limits.from
	}
	if s.to == nil || limits.to != nil && bytes.Compare(limits.to, s.to) < 0 {
		s.to = limits.to
	}
	return s, s.to == nil || bytes.Compare(s.from, s.to) < 0
}
