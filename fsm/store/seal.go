package store

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
)

// A sealed value is a version byte, the xxhash64 of its key and payload (8 bytes, big endian), and
// the payload. As the digest covers the key, a value cannot be taken for that of another key.
//
// In version 2, a deadline of 8 bytes follows the payload. The digest covers it, and is then inverted.
const (
	version, versionWithDeadline = 1, 2
	// HeaderSize is the length of version and digest.
	HeaderSize   = 1 + 8
	deadlineSize = 8
)

// Seal fills in the header of a value that has its payload.
func Seal(value, key []byte) {
	value[0] = version
	binary.BigEndian.PutUint64(value[1:], digest(key, value))
}

// SealWithDeadline is Seal for a value that will be swept (Batch.Swept). It appends the deadline, which must be above 0.
func SealWithDeadline(value, key []byte, deadline int64) []byte {
	value = binary.BigEndian.AppendUint64(value, uint64(deadline))
	value[0] = versionWithDeadline
	binary.BigEndian.PutUint64(value[1:], digest(key, value))
	return value
}

// Deadline returns the deadline with which a value was sealed, or 0.
func Deadline(value []byte) int64 {
	if len(value) < HeaderSize+deadlineSize || value[0] != versionWithDeadline {
		return 0
	}
	return int64(binary.BigEndian.Uint64(value[len(value)-deadlineSize:]))
}

// IsSwept reports whether a value has a deadline up to the argument of the last Batch.Swept.
func IsSwept(value []byte, until int64) bool {
	deadline := Deadline(value)
	return 0 < deadline && deadline <= until
}

// Unseal checks a sealed value, and returns its payload, which is a part of it.
func Unseal(p Pair) ([]byte, error) {
	hasDeadline := Deadline(p.Value) > 0
	if len(p.Value) < HeaderSize || p.Value[0] != version && !hasDeadline || binary.BigEndian.Uint64(p.Value[1:]) != digest(p.Key, p.Value) {
		return nil, Corrupt(p.Key, "digest differs")
	}
	if hasDeadline {
		return p.Value[HeaderSize : len(p.Value)-deadlineSize], nil
	}
	return p.Value[HeaderSize:], nil
}

func digest(key, value []byte) uint64 {
	var d xxhash.Digest
	d.Reset()
	d.Write(key)
	d.Write(value[HeaderSize:])
	if value[0] == versionWithDeadline {
		return ^d.Sum64()
	}
	return d.Sum64()
}
