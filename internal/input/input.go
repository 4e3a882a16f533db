// Package input reads the files that a user names, up to a limit. Without one, a wrong path such as
// /dev/zero or a backup would be read until the process runs out of memory.
package input

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"unicode/utf16"
)

// maxSecretMiB is the limit of ReadSecret. The CA bundle of a browser has about 0.2 MiB.
const maxSecretMiB = 1

// ReadFile is os.ReadFile for a file of at most maxMiB. The file may be a pipe.
func ReadFile(path string, maxMiB int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return Read(f, path, maxMiB)
}

// ReadSecret reads a file with a token, a header's value, certificates or a private key, as Text.
func ReadSecret(path string) ([]byte, error) {
	raw, err := ReadFile(path, maxSecretMiB)
	if err != nil {
		return nil, err
	}
	text, err := Text(raw)
	if err != nil {
		return nil, &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return text, nil
}

// Text converts a file as editors and shells save it to UTF-8 without byte order marks. Notepad may
// begin UTF-8 with one, and > in Windows PowerShell writes UTF-16. Files that were joined with cat have
// a mark in the middle.
func Text(raw []byte) ([]byte, error) {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(raw, []byte{0xff, 0xfe}):
		order = binary.LittleEndian
	case bytes.HasPrefix(raw, []byte{0xfe, 0xff}):
		order = binary.BigEndian
	}
	if order != nil {
		if len(raw)%2 != 0 {
			return nil, errors.New("it is neither UTF-8 nor complete UTF-16: save it as UTF-8")
		}
		units := make([]uint16, len(raw)/2)
		for i := range units {
			units[i] = order.Uint16(raw[2*i:])
		}
		raw = []byte(string(utf16.Decode(units)))
	}
	return bytes.ReplaceAll(raw, []byte("\ufeff"), nil), nil
}

// Read reads r to its end. If that is beyond maxMiB, it returns an *fs.PathError with this name.
func Read(r io.Reader, name string, maxMiB int) ([]byte, error) {
	limit := int64(maxMiB) << 20
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	if int64(len(data)) > limit {
		return nil, &fs.PathError{Op: "read", Path: name, Err: fmt.Errorf("it is larger than the limit of %d MiB: check that it is the right file", maxMiB)}
	}
	return data, err
}
