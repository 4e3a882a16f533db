package cluster

import (
	"bufio"
	"encoding/binary"
	"errors"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/frames"
)

// Nodes send each other commands, pings, and operators' requests in frames: link.go asks, and
// serve.go answers. This file has the kinds of frames, and the payloads that are not JSON.

const (
	// maxFrame bounds the memory for one frame. The largest command carries one response body
	// and its headers.
	maxFrame = 40 << 20
	// MaxCommand is the length of the longest encoded command, in bytes. It is 64 KiB less than a
	// frame, because an outcome with the same response and more fields must fit into a frame too.
	MaxCommand = maxFrame - 64<<10
)

const (
	framePropose     frames.Kind = 1 // payload: an encoded fsm.Command
	frameResult      frames.Kind = 2 // payload: an encoded result
	framePing        frames.Kind = 3 // payload: JSON ping
	framePong        frames.Kind = 4 // payload: JSON pong
	frameAdmin       frames.Kind = 5 // payload: JSON adminRequest
	frameAdminAnswer frames.Kind = 6 // payload: JSON adminAnswer
	frameOpen        frames.Kind = 7 // payload: an encoded raftfix.Connection
)

// appendConnection encodes the first frame of a connection. It numbers the sender's process and the
// connection, so that the receiver can ignore older connections (raftfix.Senders).
func appendConnection(b []byte, c raftfix.Connection) []byte {
	b = binary.BigEndian.AppendUint64(b, c.Process)
	return binary.BigEndian.AppendUint64(b, c.Number)
}

var errOpening = errors.New("the first frame does not identify the connection's type")

// readConnection reads the first frame of a connection.
func readConnection(r *bufio.Reader) (raftfix.Connection, error) {
	f, err := frames.Read(r, maxFrame)
	if err != nil {
		return raftfix.Connection{}, err
	}
	if f.Kind != frameOpen || len(f.Payload) != 16 {
		return raftfix.Connection{}, errOpening
	}
	return raftfix.Connection{Process: binary.BigEndian.Uint64(f.Payload), Number: binary.BigEndian.Uint64(f.Payload[8:])}, nil
}

// verdict says what became of a command at one node.
type verdict byte

const (
	// applied: it was applied, and outcome says what it did.
	applied verdict = 1
	// notApplied: it was not applied, and can be sent again.
	notApplied verdict = 3
	// unknown: it may have been applied, or may still be.
	unknown verdict = 4
)

// result answers one proposal.
type result struct {
	verdict verdict
	index   uint64       // of the log entry, if applied
	outcome *fsm.Outcome // nil unless applied
}

// encode returns the verdict, and for applied the index (8 bytes) and the outcome.
func (r result) encode() ([]byte, error) {
	if r.verdict != applied {
		return []byte{byte(r.verdict)}, nil
	}
	b := make([]byte, 9+r.outcome.SizeVT())
	b[0] = byte(r.verdict)
	binary.BigEndian.PutUint64(b[1:], r.index)
	_, err := r.outcome.MarshalToSizedBufferVT(b[9:])
	return b, err
}

var errResult = errors.New("malformed result")

// decodeResult decodes what encode returned. If it cannot, the verdict is unknown.
func decodeResult(b []byte) (result, error) {
	if len(b) == 0 {
		return result{verdict: unknown}, errResult
	}
	switch v := verdict(b[0]); v {
	case notApplied, unknown:
		return result{verdict: v}, nil
	case applied:
		outcome := new(fsm.Outcome)
		if len(b) >= 9 && outcome.UnmarshalVT(b[9:]) == nil {
			return result{v, binary.BigEndian.Uint64(b[1:]), outcome}, nil
		}
	}
	return result{verdict: unknown}, errResult
}

// maxOverflow is room beyond frames.MaxQueued, for the short replies to commands whose results do
// not fit.
const maxOverflow = 1 << 20

// sendResult sends the result of one proposal. If w has no room for it, the peer gets the verdict
// unknown, and sends the command again. Its request id keeps it from being applied twice.
func sendResult(w *frames.Writer, id uint64, r result) {
	b, err := r.encode()
	if err == nil {
		err = w.Send(frameResult, id, b)
	}
	if err != nil {
		// An error means that the connection is gone, which the peer notices by itself.
		_ = w.SendWithin(frames.MaxQueued+maxOverflow, frameResult, id, []byte{byte(unknown)})
	}
}
