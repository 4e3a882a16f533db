package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/onced/onced/internal/durable"
)

// A snapshot is sent as a stream of the files in its store:
//
//	"onced state 1\n"
//	count   4 bytes, big endian: how many files follow
//	a file  1 byte length of its name, name, 8 bytes size, content
//	digest  xxhash64 of all before it, 8 bytes
const (
	streamMagic  = "onced state 1\n"
	streamDigest = 8
	maxFiles     = 1 << 20
	maxFileSize  = 1 << 40
)

var errStream = errors.New("snapshot stream is damaged")

type fileStream struct {
	*io.PipeReader
	dir   string
	ended chan struct{} // closed when nothing more is written to the pipe
}

// pack returns the files in dir as a stream, and its size, which raft sends before the content.
// Closing the stream removes dir.
func pack(dir string) (io.ReadCloser, int64, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, 0, err
	}
	size := int64(len(streamMagic) + 4 + streamDigest)
	files := make([]fs.FileInfo, len(entries))
	for i, e := range entries {
		if files[i], err = e.Info(); err != nil {
			return nil, 0, err
		}
		size += int64(1+len(e.Name())+8) + files[i].Size()
	}
	r, w := io.Pipe()
	s := &fileStream{r, dir, make(chan struct{})}
	go func() {
		defer close(s.ended)
		w.CloseWithError(writeFiles(w, dir, files))
	}()
	return s, size, nil
}

func (s *fileStream) Close() error {
	s.PipeReader.Close() // it never fails
	<-s.ended
	return os.RemoveAll(s.dir)
}

// writeFiles writes the stream of these files in dir. Each file is open only while it is read.
func writeFiles(w io.Writer, dir string, files []fs.FileInfo) error {
	digest := xxhash.New()
	body := io.MultiWriter(w, digest)
	if _, err := body.Write(binary.BigEndian.AppendUint32([]byte(streamMagic), uint32(len(files)))); err != nil {
		return err
	}
	for _, info := range files {
		head := append([]byte{byte(len(info.Name()))}, info.Name()...)
		if _, err := body.Write(binary.BigEndian.AppendUint64(head, uint64(info.Size()))); err != nil {
			return err
		}
		f, err := os.Open(filepath.Join(dir, info.Name()))
		if err != nil {
			return err
		}
		_, err = io.CopyN(body, f, info.Size())
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	_, err := w.Write(digest.Sum(nil))
	return err
}

// unpack creates dir from the files in the stream r. They are on disk when it returns. It can
// check the digest only after it has written the files, so it accepts only names that stay in
// dir.
func unpack(r io.Reader, dir string) error {
	if err := durable.MakeDir(dir); err != nil {
		return err
	}
	digest := xxhash.New()
	body := io.TeeReader(r, digest)
	head := make([]byte, len(streamMagic)+4)
	if _, err := io.ReadFull(body, head); err != nil {
		return cutShort(err)
	}
	if string(head[:len(streamMagic)]) != streamMagic {
		return fmt.Errorf("%w: it does not begin as one of this version", errStream)
	}
	count := binary.BigEndian.Uint32(head[len(streamMagic):])
	if count > maxFiles {
		return fmt.Errorf("%w: %d files", errStream, count)
	}
	for range count {
		if err := unpackFile(body, dir); err != nil {
			return err
		}
	}
	want := digest.Sum(nil)
	got := make([]byte, streamDigest)
	if _, err := io.ReadFull(r, got); err != nil {
		return cutShort(err)
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("%w: it does not match its digest", errStream)
	}
	if n, err := io.Copy(io.Discard, r); err != nil || n > 0 {
		return errors.Join(fmt.Errorf("%w: %d bytes after its end", errStream, n), err)
	}
	return durable.SyncDir(dir)
}

func unpackFile(r io.Reader, dir string) error {
	var length [1]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return cutShort(err)
	}
	head := make([]byte, int(length[0])+8)
	if _, err := io.ReadFull(r, head); err != nil {
		return cutShort(err)
	}
	name, size := string(head[:length[0]]), binary.BigEndian.Uint64(head[length[0]:])
	if !validName(name) {
		return fmt.Errorf("%w: file name %q", errStream, name)
	}
	if size > maxFileSize {
		return fmt.Errorf("%w: %d bytes in file %s", errStream, size, name)
	}
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if _, err = io.CopyN(f, r, int64(size)); err == nil {
		err = f.Sync()
	} else {
		err = cutShort(err)
	}
	return errors.Join(err, f.Close())
}

const nameBytes = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789.-_"

// validName reports whether name can be that of a file in a store. Such a name never leads out of
// its directory.
func validName(name string) bool {
	return name != "" && name[0] != '.' && strings.Trim(name, nameBytes) == ""
}

func cutShort(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: it is cut short", errStream)
	}
	return err
}
