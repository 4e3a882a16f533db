package peer

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/onced/onced/internal/limits"
)

// A connection between two nodes begins with a frame from each side: the dialer's preface, and the
// acceptor's response. Integers are big endian. A byte with the length precedes each id.
//
//	dialer:   "onced" version length16 | purpose id incarnation[16] cluster[16] index64 want-id want-incarnation[16]
//	acceptor: "onced" version length16 | code id incarnation[16] reason (the rest)
//
// What follows an accepted preface depends on its purpose:
//
//   - hello: the acceptor sends a message that says who it is, and closes the connection (hello.go).
//   - admit: the dialer sends the cluster's roster as a message, and gets a second response (join.go).
//   - raft: the connection belongs to raft.
//   - commands: it carries commands for the leader to propose, and package cluster's other requests.
//
// A message is length32 and JSON.
const (
	magic           = "onced"
	protocolVersion = 1

	maxFrame   = 2 << 10  // preface or response
	maxReason  = 1 << 10  // text of a refusal
	maxMessage = 64 << 10 // hello or admission
)

// purpose says what a connection is for.
type purpose byte

const (
	forHello purpose = iota + 1
	forRaft
	forCommands
	forAdmit
)

// longLived reports whether the connection stays open. The others end after one exchange.
func (p purpose) longLived() bool { return p == forRaft || p == forCommands }

var purposes = map[purpose]string{forHello: "hello", forRaft: "raft", forCommands: "commands", forAdmit: "admit"}

func (p purpose) String() string { return cmp.Or(purposes[p], fmt.Sprintf("purpose %d", byte(p))) }

// preface begins a connection. It says who dials, and whom the dialer expects.
type preface struct {
	Purpose         purpose
	ID              string
	Incarnation     tag
	Cluster         tag    // zero: the dialer belongs to none yet
	Index           uint64 // log index of the dialer's roster, which says how new it is
	WantID          string // empty: whoever responds
	WantIncarnation tag    // zero: any
}

// response is the acceptor's reply to a preface or an admission.
type response struct {
	Code        Code
	ID          string
	Incarnation tag
	Reason      string // empty when accepted
}

var (
	errNotPeer = errors.New("it does not speak the protocol of onced's peers (is the port right, and is TLS on at both ends or at neither?)")
	errVersion = errors.New("it speaks another version of the peer protocol")
)

func (p preface) encode() []byte {
	index := binary.BigEndian.AppendUint64(nil, p.Index)
	return frame([]byte{byte(p.Purpose)}, withLength(p.ID), p.Incarnation[:], p.Cluster[:], index, withLength(p.WantID), p.WantIncarnation[:])
}

func readPreface(r io.Reader) (p preface, err error) {
	b, err := readFrame(r)
	if err != nil {
		return preface{}, err
	}
	c := cursor{rest: b}
	p.Purpose = purpose(c.byte())
	p.ID = c.string()
	p.Incarnation = c.tag()
	p.Cluster = c.tag()
	p.Index = binary.BigEndian.Uint64(c.take(8))
	p.WantID = c.string()
	p.WantIncarnation = c.tag()
	switch {
	case c.short || len(c.rest) > 0:
		return preface{}, errors.New("preface has the wrong length")
	case purposes[p.Purpose] == "":
		return preface{}, fmt.Errorf("preface has unknown %v", p.Purpose)
	case !limits.IsName(p.ID) || p.Incarnation == tag{}:
		return preface{}, errors.New("preface does not say who dials")
	case p.WantID != "" && !limits.IsName(p.WantID):
		return preface{}, errors.New("preface expects an invalid node id")
	}
	return p, nil
}

func (res response) encode() []byte {
	return frame([]byte{byte(res.Code)}, withLength(res.ID), res.Incarnation[:], []byte(oneLine(res.Reason)))
}

// oneLine makes a reason printable, and cuts it to maxReason bytes. It may quote errors of any
// length and content.
func oneLine(reason string) string {
	reason = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, reason)
	return reason[:min(len(reason), maxReason)]
}

func readResponse(r io.Reader) (res response, err error) {
	b, err := readFrame(r)
	if err != nil {
		return response{}, err
	}
	c := cursor{rest: b}
	res.Code = Code(c.byte())
	res.ID = c.string()
	res.Incarnation = c.tag()
	res.Reason = string(c.rest)
	switch {
	case c.short || len(res.Reason) > maxReason:
		return response{}, errors.New("response has the wrong length")
	case !limits.IsName(res.ID) || res.Incarnation == tag{}:
		return response{}, errors.New("response does not say who sent it")
	case res.Reason != oneLine(res.Reason): // it will be logged, and the acceptor must not control the log
		return response{}, errors.New("response has a reason that is not text")
	}
	return res, nil
}

const frameHeader = len(magic) + 1 + 2

func frame(fields ...[]byte) []byte {
	body := slices.Concat(fields...)
	length := binary.BigEndian.AppendUint16(nil, uint16(len(body)))
	return slices.Concat([]byte(magic), []byte{protocolVersion}, length, body)
}

// readFrame reads a frame, and no byte after it. It checks the header before it reads the body.
func readFrame(r io.Reader) ([]byte, error) {
	var h [frameHeader]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return nil, err
	}
	if string(h[:len(magic)]) != magic {
		return nil, errNotPeer
	}
	if v := h[len(magic)]; v != protocolVersion {
		return nil, fmt.Errorf("%w: %d, not %d", errVersion, v, protocolVersion)
	}
	n := int(binary.BigEndian.Uint16(h[len(magic)+1:]))
	if n > maxFrame {
		return nil, errNotPeer
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, fmt.Errorf("read the rest: %w", err)
	}
	return b, nil
}

func withLength(s string) []byte { return append([]byte{byte(len(s))}, s...) }

// cursor takes fields off the front of a body. After the end it returns zeros, and sets short.
type cursor struct {
	rest  []byte
	short bool
}

func (c *cursor) take(n int) []byte {
	if len(c.rest) < n {
		c.rest, c.short = nil, true
		return make([]byte, n)
	}
	b := c.rest[:n]
	c.rest = c.rest[n:]
	return b
}

func (c *cursor) byte() byte     { return c.take(1)[0] }
func (c *cursor) tag() tag       { return tag(c.take(len(tag{}))) }
func (c *cursor) string() string { return string(c.take(int(c.byte()))) }

// hello is the message in which a node tells a peer who it is.
type hello struct {
	NodeID      string `json:"node_id"`
	Incarnation tag    `json:"incarnation"`
	Joining     bool   `json:"joining,omitempty"` // waits to be admitted
	List        []Peer `json:"list,omitempty"`    // Config.Peers, while it belongs to no cluster
	Seed        string `json:"seed,omitempty"`    // SHA-256 of the backup that it began with
	roster             // its cluster and that cluster's nodes, if it has one
}

func parseHello(data []byte) (h hello, err error) {
	if err := decodeStrictly(data, &h); err != nil {
		return hello{}, err
	}
	if !limits.IsName(h.NodeID) || h.Incarnation == (tag{}) {
		return hello{}, errors.New("hello does not say who sent it")
	}
	if !validSeed(h.Seed) {
		return hello{}, errors.New("hello has a seed that is no SHA-256")
	}
	if err := checkList(h.List); err != nil {
		return hello{}, err
	}
	if h.formed() || len(h.Nodes) > 0 {
		if err := h.check(); err != nil {
			return hello{}, fmt.Errorf("roster: %w", err)
		}
	}
	return h, nil
}

// parseAdmission reads the node table of the cluster to which a waiting node now belongs.
func parseAdmission(data []byte) (table roster, err error) {
	if err := decodeStrictly(data, &table); err != nil {
		return roster{}, err
	}
	if err := table.check(); err != nil {
		return roster{}, fmt.Errorf("roster: %w", err)
	}
	return table, nil
}

func writeMessage(w io.Writer, m any) error {
	data, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode message: %w", err)
	}
	if len(data) > maxMessage {
		return fmt.Errorf("message of %d bytes is longer than %d", len(data), maxMessage)
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(data))), data...))
	return err
}

func readMessage(r io.Reader) ([]byte, error) {
	var h [4]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return nil, fmt.Errorf("read message: %w", err)
	}
	n := binary.BigEndian.Uint32(h[:])
	if n > maxMessage {
		return nil, fmt.Errorf("message of %d bytes is longer than %d", n, maxMessage)
	}
	data := make([]byte, n)
	if _, err := io.ReadFull(r, data); err != nil {
		return nil, fmt.Errorf("read message: %w", err)
	}
	return data, nil
}
