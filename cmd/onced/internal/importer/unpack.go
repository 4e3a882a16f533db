package importer

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"math"
)

// maxPipedArchiveMiB limits the memory for gzip data from a pipe. A temporary file is no
// alternative: the container image has no directory for one.
const maxPipedArchiveMiB = 256

// unpack reads gzip, which it recognises by its first bytes.
//
// The checksum of an archive is at its end, and a flipped bit can turn one valid record into another.
// So an archive is checked whole before its first record is stored.
func unpack(input io.Reader) (io.Reader, error) {
	packed := restOfFile(input)
	in := bufio.NewReader(input)
	if magic, _ := in.Peek(2); string(magic) != "\x1f\x8b" {
		return in, nil
	}
	if packed == nil {
		all, err := io.ReadAll(io.LimitReader(in, maxPipedArchiveMiB<<20+1))
		if err != nil {
			return nil, fmt.Errorf("nothing was imported: %w", err)
		}
		if len(all) > maxPipedArchiveMiB<<20 {
			return nil, fmt.Errorf("nothing was imported: the gzip archive has over %d MiB, and from a pipe it must fit into memory to be checked. Save it, and import that file", maxPipedArchiveMiB)
		}
		packed = bytes.NewReader(all)
	}
	if err := checkArchive(packed); err != nil {
		return nil, fmt.Errorf("the gzip archive is truncated or damaged (%v), so nothing was imported: get an intact copy", err)
	}
	if _, err := packed.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	return gzip.NewReader(packed)
}

// restOfFile returns an independent reader of what input has left, or nil if input is no file.
func restOfFile(input io.Reader) io.ReadSeeker {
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
