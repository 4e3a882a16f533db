package importer

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"math"

	"golang.org/x/text/encoding/unicode"
)

// This file turns the bytes of the input into UTF-8 text.

// unpack reads gzip, which it recognises by its first bytes.
//
// The checksum of an archive is at its end, and a flipped bit can turn one valid record into another.
// So a file is checked whole before its first record is stored. A pipe cannot be read twice.
func unpack(input io.Reader) (io.Reader, error) {
	again := secondReader(input)
	in := bufio.NewReader(input)
	if magic, _ := in.Peek(2); string(magic) != "\x1f\x8b" {
		return in, nil
	}
	unpacked, err := gzip.NewReader(in)
	if err == nil && again != nil {
		err = checkArchive(again)
	}
	if err != nil {
		return nil, fmt.Errorf("the gzip archive is truncated or damaged (%v), so nothing was imported: get an intact copy", err)
	}
	return archive{unpacked}, nil
}

// secondReader returns an independent reader of what input has left, or nil if input is no file.
func secondReader(input io.Reader) io.Reader {
	if file, ok := input.(interface {
		io.ReaderAt
		io.Seeker
	}); ok {
		if offset, err := file.Seek(0, io.SeekCurrent); err == nil {
			return io.NewSectionReader(file, offset, math.MaxInt64-offset)
		}
	}
	return nil
}

func checkArchive(packed io.Reader) error {
	unpacked, err := gzip.NewReader(packed)
	if err == nil {
		_, err = io.Copy(io.Discard, unpacked)
	}
	return err
}

// archive explains the errors of gzip. Every read after an error returns it again.
type archive struct{ unpacked *gzip.Reader }

func (a archive) Read(b []byte) (int, error) {
	n, err := a.unpacked.Read(b)
	if err != nil && err != io.EOF {
		err = fmt.Errorf("the gzip archive is truncated or damaged (%v), and damage may have altered records that are now stored. Import an intact copy, and check each record that fails then, and each id that only this run has printed", err)
	}
	return n, err
}

// asUTF8 converts UTF-16, which begins with a byte order mark, or has a zero byte in its first character.
func asUTF8(input io.Reader) io.Reader {
	in := bufio.NewReader(input)
	switch b, _ := in.Peek(2); {
	case len(b) < 2:
	case string(b) == "\xff\xfe", b[1] == 0:
		return unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewDecoder().Reader(in)
	case string(b) == "\xfe\xff", b[0] == 0:
		return unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM).NewDecoder().Reader(in)
	}
	return in
}
