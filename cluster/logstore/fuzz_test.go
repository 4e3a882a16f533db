package logstore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft-wal/fs"
)

// FuzzSeal checks that readSeal ends, and stays within the file, whatever that contains.
func FuzzSeal(f *testing.F) {
	frame := func(kind byte, size uint32, payload ...byte) []byte {
		return append(binary.LittleEndian.AppendUint32([]byte{kind, 0, 0, 0}, size), payload...)
	}
	head := make([]byte, fileHead)
	f.Add(joined(head, frame(frameEntry, 8, 1, 2, 3, 4, 5, 6, 7, 8), frame(frameCommit, 7), frame(frameIndex, 0), frame(frameCommit, 0)))
	f.Add(joined(head, frame(frameEntry, 1<<32-1)))
	f.Add(joined(head, frame(frameIndex, 0), frame(frameIndex, 0)))
	f.Fuzz(func(t *testing.T, data []byte) {
		entries, index, whole, err := readSeal(bytes.NewReader(data))
		if err != nil {
			t.Errorf("error %v", err)
		}
		if entries*frameHead > len(data) || index < 0 || index > int64(len(data)) || whole && index == 0 {
			t.Errorf("of %d bytes: %d entries, index at %d, whole %v", len(data), entries, index, whole)
		}
	})
}

func joined(parts ...[]byte) []byte { return bytes.Join(parts, nil) }

// FuzzSegments checks that any list of segments is read or refused, also
// with the right digest.
func FuzzSegments(f *testing.F) {
	f.Add([]byte(`{"NextSegmentID":2,"Segments":[{"ID":1,"BaseIndex":1,"MinIndex":1,"SizeLimit":4096}]}`), []byte{})
	f.Add([]byte(`{"Segments":[{"ID":1,"BaseIndex":1,"SizeLimit":4294967295}]}`), make([]byte, 100))
	f.Add([]byte(`{"Segments":null}`), []byte("x"))
	f.Fuzz(func(t *testing.T, list, file []byte) {
		s := &segmentList{dir: t.TempDir(), files: fs.New()}
		check(t, os.WriteFile(filepath.Join(s.dir, "00000000000000000001-0000000000000001.wal"), file, 0o600))
		check(t, os.WriteFile(filepath.Join(s.dir, segmentsFile), append(fmt.Appendf(nil, "%016x\n", xxhash.Sum64(list)), list...), 0o600))
		_, _ = s.Load("") // it may say anything but panic
		check(t, os.WriteFile(filepath.Join(s.dir, segmentsFile), list, 0o600))
		_, _ = s.Load("")
	})
}

// FuzzHighWater checks that a high-water index is read as it was written, or refused.
func FuzzHighWater(f *testing.F) {
	f.Add((&highWater{kind: 'w', index: 77}).encode())
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		m := &highWater{}
		if err := m.decode(bytes.NewReader(data)); err == nil && binary.BigEndian.Uint64(data[8:]) != m.index {
			t.Errorf("%x is read as entry %d", data, m.index)
		}
	})
}
