// Package link lets a gateway send many commands to a node over one connection.
// With an HTTP request for each command, the overhead costs more than the work of a replay. On a
// link, the commands of 64 concurrent requests share a few writes, and so do their responses.
//
// The gateway sends GET /v1/commands with "Upgrade: onced-link/1". After the 101, both sides
// send frames (package frames). A link only carries requests: the node runs each through its HTTP
// handler, with the headers of that first request. So a token is checked, and a request is limited,
// counted and audited, as without a link. One that waits holds up no other. For example:
//
//	gateway   command 1    a claim that waits for another attempt
//	gateway   command 2    a retry, whose recorded response has 80 KiB
//	gateway   command 3    a claim
//	node      piece 2      the first 32 KiB
//	node      response 3   it need not wait for the rest of 2
//	node      piece 2, response 2
//	gateway   cancel 1     as if the request's connection had closed
//	node      response 1   every command gets one, so the gateway knows how many are in flight
//
// A link is never needed. If there is none, or it does not take a command, the gateway sends an HTTP
// request.
package link

import (
	"encoding/binary"
	"errors"

	"github.com/onced/onced/internal/frames"
)

// Protocol is the value of the header Upgrade, and the Proto of each request that a link carries.
const Protocol = "onced-link/1"

const (
	kindCommand  frames.Kind = 1 // from the gateway: an encoded Request
	kindCancel   frames.Kind = 2 // from the gateway: it no longer waits for the response
	kindPing     frames.Kind = 3 // from the gateway: the node sends an empty response at once
	kindPiece    frames.Kind = 4 // from the node: a part of an encoded Response
	kindResponse frames.Kind = 5 // from the node: its last part
	kindClosing  frames.Kind = 6 // from the node: it is stopping, and wants no new commands
)

// These limits bound the memory of a link. A node holds at most 1,024 commands of 32 KiB, a piece
// of each response, and 1 MiB that waits to be written. The handler limits the bytes of the long responses
// that are being sent (api/memory.go), and with them what a gateway holds of unfinished ones.
const (
	// maxInFlight is how many commands may await their response.
	maxInFlight = 1024
	// maxPayload is the size of the longest command, and of a piece. A longer command would delay
	// the others.
	maxPayload = 32 << 10
	maxFrame   = 1 + 8 + maxPayload // kind, id and payload
	// The last part of a response waits while more than maxQueued bytes are unwritten, and a piece
	// while more than maxQueuedPieces are. So short responses overtake long ones.
	maxQueued, maxQueuedPieces = 1 << 20, 128 << 10
)

// Request is what differs between one POST and the next.
type Request struct {
	Failover bool   // the request has protocol.FailoverHeader
	Prefer   string // the header Prefer, or ""
	Body     []byte
	// Expired is not sent. Closing it ends Client.Do like the deadline of a context. It may be nil.
	Expired <-chan struct{}
}

// Response is what a gateway needs of the response to a request.
type Response struct {
	Status int
	CutOff bool // the response has protocol.CutOffHeader
	// Headers has the values of the headers that were named to Accept, one on each line. If Retry-After was not
	// named, it follows in a response that has it. Older gateways expect a single line in a 200, which has none.
	Headers string
	Body    []byte
}

var errMalformed = errors.New("a frame of the link is malformed")

// appendHead encodes what comes before a body: status (2 bytes), flag (1), length of header (1), and
// header. For a Request these are 0, Failover and Prefer; for a Response, Status, CutOff and Headers.
func appendHead(b []byte, status int, flag bool, header string) []byte {
	b = append(binary.BigEndian.AppendUint16(b, uint16(status)), 0, byte(len(header)))
	if flag {
		b[len(b)-2] = 1
	}
	return append(b, header...)
}

// headSize is the size of a head without its header.
const headSize = 4

// cutHead is the inverse of appendHead.
func cutHead(b []byte) (status int, flag bool, header string, body []byte, err error) {
	if len(b) < headSize || len(b) < headSize+int(b[3]) {
		return 0, false, "", nil, errMalformed
	}
	end := headSize + int(b[3])
	return int(binary.BigEndian.Uint16(b)), b[2] == 1, string(b[headSize:end]), b[end:], nil
}
