package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"github.com/klauspost/compress/zstd"
)

const (
	// MaxBody is the longest body of a response, or of a resource that POST /create stores,
	// uncompressed. The machine refuses a command with a longer one.
	MaxBody = 64 << 20
	// Bodies up to this length are not compressed.
	compressAbove = 1024
)

// NewResponse returns a response as it is recorded: with its digest, and with a compressed body if
// that is smaller. Call it before the response goes into the log, so that it is compressed once and
// not on every node.
func NewResponse(status int, headers []*Header, body []byte) *Response {
	r := &Response{Status: int32(status), Headers: headers, Size: int64(len(body)), Digest: responseDigest(status, headers, body)}
	r.Body, r.Encoding = compress(body)
	return r
}

func compress(body []byte) ([]byte, BodyEncoding) {
	if len(body) > compressAbove {
		if z := compressor().EncodeAll(body, nil); len(z) < len(body) {
			return z, BodyEncoding_ZSTD
		}
	}
	return body, BodyEncoding_IDENTITY
}

// NewDroppedResponse returns the record of a response whose body was not kept, because it was too
// long or a stream. It has no digest, as nobody has seen all of it.
func NewDroppedResponse(status int, headers []*Header) *Response {
	return &Response{Status: int32(status), Headers: headers, BodyDropped: true}
}

// responseDigest returns a hash by which two responses for one key are compared. It is the SHA-256
// of the status, the number of headers, the name and value of each header, and the body. Numbers
// are 8 bytes, big endian. Each string of bytes is prefixed with its length.
func responseDigest(status int, headers []*Header, body []byte) []byte {
	h := sha256.New()
	b := make([]byte, 0, 256)
	b = binary.BigEndian.AppendUint64(b, uint64(status))
	b = binary.BigEndian.AppendUint64(b, uint64(len(headers)))
	for _, header := range headers {
		b = binary.BigEndian.AppendUint64(b, uint64(len(header.Name)))
		b = append(b, header.Name...)
		b = binary.BigEndian.AppendUint64(b, uint64(len(header.Value)))
		b = append(b, header.Value...)
	}
	b = binary.BigEndian.AppendUint64(b, uint64(len(body)))
	h.Write(b)
	h.Write(body)
	return h.Sum(nil)
}

// Plain returns the uncompressed body. It decompresses at most Size bytes, and never more than
// MaxBody. The bytes may be those of r, so do not change them.
func (r *Response) Plain() ([]byte, error) {
	body, err := plain(r.GetBody(), r.GetEncoding(), r.GetSize())
	if err == nil && r.GetDataOf() != "" {
		body = encodeResource(r.DataOf, body)
	}
	return body, err
}

func plain(body []byte, encoding BodyEncoding, size int64) ([]byte, error) {
	switch encoding {
	case BodyEncoding_IDENTITY:
		return body, nil
	case BodyEncoding_ZSTD:
		if size < 0 || size > MaxBody {
			return nil, fmt.Errorf("decompress body: %d bytes is no size for it", size)
		}
		b, err := decompressor().DecodeAll(body, make([]byte, 0, size))
		if err != nil {
			return nil, fmt.Errorf("decompress body: %w", err)
		}
		if int64(len(b)) != size {
			return nil, errors.New("decompress body: it is shorter than its size")
		}
		return b, nil
	}
	return nil, fmt.Errorf("decompress body: encoding %d is unknown", encoding)
}

// The compressor and the decompressor have tables of some megabytes, so they are made at first use.
// Any number of goroutines may use them. Their options are constant, so making them cannot fail.
var (
	compressor = sync.OnceValue(func() *zstd.Encoder {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(2), zstd.WithLowerEncoderMem(true))
		return e
	})
	decompressor = sync.OnceValue(func() *zstd.Decoder {
		d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(2), zstd.WithDecodeAllCapLimit(true), zstd.WithDecoderMaxMemory(MaxBody))
		return d
	})
)
