// Package rowfile reads the row files of releases up to 0.1.0. Nothing writes them any more: after
// an upgrade a node imports them into Pebble, and deletes them. A row is a key with its value. Each
// file has the rows of one generation (fsm/store/generation.go).
//
// The rows are not sorted by key. A list of references says in which order to read them:
//
//	"onced rows 2\n"
//	blocks of up to 8 rows:
//	    crc32c     4 bytes, of what follows
//	    S2 block   for each row: the lengths of key and value as varints, key, value
//	blocks of references, with the same checksum and compression: the references of all rows in key
//	order. Each is the difference from the one before, as a signed varint. The first one in a block
//	is relative to 0.
//	the tail:
//	    number     4 bytes, of the generation
//	    rows       4 bytes, how many there are
//	    size       8 bytes, the total length of all keys and values
//	    rowBlocks  4 bytes, how many blocks have rows
//	    allBlocks  4 bytes, how many there are in all
//	    offsets    4 bytes for each block
//	    an index and a directory, which only look-ups needed
//	the offset of the tail, 8 bytes
//	xxhash64 of the tail and of that offset, 8 bytes
//
// Numbers are big endian. The reference of a row is 8 times the number of its block, plus its place
// in the block. Both count from 0: row 3 of block 2 has the reference 19.
package rowfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/klauspost/compress/s2"
)

const (
	magic     = "onced rows 2\n"
	headSize  = 4 + 4 + 8 + 4 + 4
	footSize  = 8 + 8
	crcSize   = 4
	blockRows = 8
	// longestBlock is the size limit of an unpacked block, as a single row may have 128 MiB.
	longestBlock = 129 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrCorrupt marks a file that is not as it was written.
var ErrCorrupt = errors.New("row file is corrupt")

// File is an open row file. Only one goroutine may use it.
type File struct {
	// Number identifies the generation, Rows counts its rows, and Digest is the hash of the tail.
	Number, Rows uint32
	Digest       uint64

	file      vfs.File
	path      string
	blocks    []uint32 // their offsets, and the end of the last one
	rowBlocks int      // how many of them have rows: the first ones
	// The block that was read last, packed and unpacked.
	block        int
	packed, rows []byte
}

// Open opens the row file at path and checks its tail.
func Open(fs vfs.FS, path string) (*File, error) {
	file, err := fs.Open(path)
	if err != nil {
		return nil, err
	}
	f := &File{file: file, path: path, block: -1}
	if err := f.readTail(); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return f, nil
}

func (f *File) Close() error { return f.file.Close() }

func (f *File) corrupt(what string) error {
	return fmt.Errorf("read %s: %s: %w", f.path, what, ErrCorrupt)
}

func (f *File) readAt(b []byte, offset int64) error {
	_, err := f.file.ReadAt(b, offset)
	if errors.Is(err, io.EOF) {
		return f.corrupt("it is cut short")
	}
	return err
}

func (f *File) readTail() error {
	info, err := f.file.Stat()
	if err != nil {
		return err
	}
	size := info.Size()
	if size < int64(len(magic)+headSize+footSize) {
		return f.corrupt("it is too short")
	}
	begin, foot := make([]byte, len(magic)), make([]byte, footSize)
	if err := errors.Join(f.readAt(begin, 0), f.readAt(foot, size-footSize)); err != nil {
		return err
	}
	end := int64(binary.BigEndian.Uint64(foot))
	if end < int64(len(magic)) || end > min(math.MaxUint32, size-footSize-headSize) {
		return f.corrupt("its tail begins outside the file")
	}
	tail := make([]byte, size-8-end)
	if err := f.readAt(tail, end); err != nil {
		return err
	}
	f.Digest = binary.BigEndian.Uint64(foot[8:])
	if string(begin) != magic || xxhash.Sum64(tail) != f.Digest {
		return f.corrupt("its digest differs")
	}
	f.Number, f.Rows = binary.BigEndian.Uint32(tail), binary.BigEndian.Uint32(tail[4:])
	f.rowBlocks = int(binary.BigEndian.Uint32(tail[16:]))
	return f.setBlocks(tail[headSize:], int(binary.BigEndian.Uint32(tail[20:])), uint32(end))
}

// setBlocks reads the offsets of n blocks. The last block ends at end.
func (f *File) setBlocks(starts []byte, n int, end uint32) error {
	if f.rowBlocks == 0 || f.rowBlocks >= n || n > len(starts)/4 || int(f.Rows) > f.rowBlocks*blockRows {
		return f.corrupt("it has blocks for more rows, or for fewer")
	}
	f.blocks = make([]uint32, n, n+1)
	for i := range f.blocks {
		f.blocks[i] = binary.BigEndian.Uint32(starts[4*i:])
	}
	f.blocks = append(f.blocks, end)
	for i := range n {
		if f.blocks[i] < uint32(len(magic)) || uint64(f.blocks[i])+crcSize >= uint64(f.blocks[i+1]) {
			return f.corrupt("its blocks are in no order")
		}
	}
	return nil
}

// References returns the references of all rows, in key order.
func (f *File) References() ([]uint32, error) {
	refs, named := make([]uint32, 0, f.Rows), make([]bool, f.rowBlocks*blockRows)
	for block := f.rowBlocks; block < len(f.blocks)-1; block++ {
		steps, err := f.read(block)
		if err != nil {
			return nil, err
		}
		for ref := int64(0); len(steps) > 0; {
			step, size := binary.Varint(steps)
			if ref += step; size <= 0 || ref < 0 || ref >= int64(len(named)) || named[ref] {
				return nil, f.corrupt("a reference points outside the file, or repeats another")
			}
			named[ref] = true
			refs, steps = append(refs, uint32(ref)), steps[size:]
		}
	}
	if len(refs) != int(f.Rows) {
		return nil, f.corrupt("it has references of more rows, or of fewer")
	}
	return refs, nil
}

// Row returns the row of a reference. It is valid until the next call. A block is unpacked once for
// all its rows that are read one after the other.
func (f *File) Row(ref uint32) (key, value []byte, err error) {
	rows, err := f.read(int(ref / blockRows))
	for i := uint32(0); i <= ref%blockRows && err == nil; i++ { // skips the rows before it in its block
		key, value, rows, err = f.row(rows)
	}
	return key, value, err
}

// row splits off the first row of a block.
func (f *File) row(rows []byte) (key, value, rest []byte, err error) {
	keySize, n := binary.Uvarint(rows)
	valueSize, m := binary.Uvarint(rows[max(n, 0):])
	if n <= 0 || m <= 0 {
		return nil, nil, nil, f.corrupt("a block has fewer rows")
	}
	rest = rows[n+m:]
	if keySize > uint64(len(rest)) || valueSize > uint64(len(rest))-keySize {
		return nil, nil, nil, f.corrupt("a row is too short")
	}
	return rest[:keySize], rest[keySize : keySize+valueSize], rest[keySize+valueSize:], nil
}

// read returns the unpacked content of a block.
func (f *File) read(block int) ([]byte, error) {
	if f.block == block {
		return f.rows, nil
	}
	f.block = -1
	from, to := f.blocks[block], f.blocks[block+1]
	f.packed = slices.Grow(f.packed[:0], int(to-from))[:to-from]
	if err := f.readAt(f.packed, int64(from)); err != nil {
		return nil, err
	}
	packed := f.packed[crcSize:]
	if binary.BigEndian.Uint32(f.packed) != crc32.Checksum(packed, castagnoli) {
		return nil, f.corrupt("the checksum of a block differs")
	}
	size, err := s2.DecodedLen(packed)
	if err != nil || size > longestBlock {
		return nil, f.corrupt("a block has no size")
	}
	if f.rows, err = s2.Decode(f.rows, packed); err != nil { // reuses f.rows if there is room
		return nil, f.corrupt(err.Error())
	}
	f.block = block
	return f.rows, nil
}
