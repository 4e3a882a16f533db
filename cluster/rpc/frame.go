package rpc

import (
	"bufio"
	"encoding/binary"
	"errors"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/frames"
)

// Nodes send each other commands, pings, and operators' requests in frames: conn.go asks, and
// cluster/serve.go responds. This file has the kinds of frames, and the payloads that are not JSON.

// MaxFrame bounds the memory for one frame. The largest command carries one response body
// and its headers.
const MaxFrame = 40 << 20

const (
	FramePropose       frames.Kind = 1 // payload: an encoded fsm.Command
	FrameResult        frames.Kind = 2 // payload: an encoded Result
	FramePing          frames.Kind = 3 // payload: JSON ping
	FramePong          frames.Kind = 4 // payload: JSON pong
	FrameAdmin         frames.Kind = 5 // payload: JSON adminRequest
	FrameAdminResponse frames.Kind = 6 // payload: JSON adminResponse
	frameOpen          frames.Kind = 7 // payload: an encoded raftfix.Connection
)

// appendConnection encodes the first frame of a connection. It numbers the sender's process and the
// connection, so that the receiver can ignore older connections (raftfix.Senders).
func appendConnection(b []byte, c raftfix.Connection) []byte {
	b = binary.BigEndian.AppendUint64(b, c.Process)
	return binary.BigEndian.AppendUint64(b, c.Number)
}

var ErrOpening = errors.New("the first frame does not identify the connection's type")

// ReadConnection reads the first frame of a connection.
func ReadConnection(r *bufio.Reader) (raftfix.Connection, error) {
	f, err := frames.Read(r, MaxFrame)
	if err != nil {
		return raftfix.Connection{}, err
	}
	if f.Kind != frameOpen || len(f.Payload) != 16 {
		return raftfix.Connection{}, ErrOpening
	}
	return raftfix.Connection{Process: binary.BigEndian.Uint64(f.Payload), Number: binary.BigEndian.Uint64(f.Payload[8:])}, nil
}

// Verdict says what became of a command at one node.
type Verdict byte

const (
	// Applied: it was applied, and Outcome says what it did. A command that has expired in the leader's
	// queue gets this verdict too, with the outcome TOO_LATE and the index 0.
	Applied Verdict = 1
	// NotApplied: it was not applied, and can be sent again.
	NotApplied Verdict = 3
	// Unknown: it may have been applied, or may still be.
	Unknown Verdict = 4
)

// Result is the response to one proposal.
type Result struct {
	Verdict Verdict
	Index   uint64       // of the log entry, if applied
	Outcome *fsm.Outcome // nil unless applied
}

// encode returns the verdict, and for applied the index (8 bytes) and the outcome.
func (r Result) encode() ([]byte, error) {
	if r.Verdict != Applied {
		return []byte{byte(r.Verdict)}, nil
	}
	b := make([]byte, 9+r.Outcome.SizeVT())
	b[0] = byte(r.Verdict)
	binary.BigEndian.PutUint64(b[1:], r.Index)
	_, err := r.Outcome.MarshalToSizedBufferVT(b[9:])
	return b, err
}

var errResult = errors.New("malformed result")

// DecodeResult decodes what encode returned. If it cannot, the verdict is unknown.
func DecodeResult(b []byte) (Result, error) {
	if len(b) == 0 {
		return Result{Verdict: Unknown}, errResult
	}
	switch v := Verdict(b[0]); v {
	case NotApplied, Unknown:
		return Result{Verdict: v}, nil
	case Applied:
		outcome := new(fsm.Outcome)
		if len(b) >= 9 && outcome.UnmarshalVT(b[9:]) == nil {
			return Result{v, binary.BigEndian.Uint64(b[1:]), outcome}, nil
		}
	}
	return Result{Verdict: Unknown}, errResult
}

// maxOverflow is capacity beyond frames.MaxQueued, for the short replies to commands whose results do
// not fit.
const maxOverflow = 1 << 20

// SendResult sends the result of one proposal. If it does not fit into w, the peer gets the verdict
// unknown, and sends the command again. Its request id keeps it from being applied twice.
func SendResult(w *frames.Writer, id uint64, r Result) {
	b, err := r.encode()
	if err == nil {
		err = w.Send(FrameResult, id, b)
	}
	if err != nil {
		// An error means that the connection is gone, which the peer notices by itself.
		_ = w.SendWithin(frames.MaxQueued+maxOverflow, FrameResult, id, []byte{byte(Unknown)})
	}
}
