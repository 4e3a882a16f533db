// Package frames lets many requests share one connection. Nodes use it with each other, and gateways
// with nodes. A frame is:
//
//	length  4 bytes, big endian, of what follows
//	kind    1 byte
//	id      8 bytes, chosen by the asking side, repeated in the response
//	payload the rest
package frames

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
)

// Kind says what a frame is for. Each protocol has its own kinds.
type Kind byte

type Frame struct {
	Kind    Kind
	ID      uint64
	Payload []byte
}

const headerSize = 4 + 1 + 8

// AppendHeader appends all of a frame except its payload, which has size bytes.
func AppendHeader(b []byte, kind Kind, id uint64, size int) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(1+8+size))
	b = append(b, byte(kind))
	return binary.BigEndian.AppendUint64(b, id)
}

// Read reads one frame whose length is at most limit. The caller owns the payload.
func Read(r *bufio.Reader, limit uint32) (Frame, error) {
	head, err := r.Peek(headerSize)
	if err != nil {
		return Frame{}, err
	}
	length := binary.BigEndian.Uint32(head[:4])
	if length < 9 || length > limit {
		return Frame{}, fmt.Errorf("read frame: length %d is out of range", length)
	}
	f := Frame{Kind: Kind(head[4]), ID: binary.BigEndian.Uint64(head[5:])}
	_, _ = r.Discard(headerSize) // it cannot fail after Peek
	// Allocate no faster than the payload arrives, so that a length alone costs no memory.
	for have, all := 0, int(length)-9; have < all; have = len(f.Payload) {
		f.Payload = append(f.Payload, make([]byte, min(all-have, max(64<<10, have)))...)
		if _, err := io.ReadFull(r, f.Payload[have:]); err != nil {
			return Frame{}, fmt.Errorf("read frame: %w", err)
		}
	}
	return f, nil
}
