package respond

import (
	"encoding/hex"
	"fmt"
	"hash/maphash"
	"net/http"
	"runtime"
	"sync"
	"unsafe"
	"weak"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/protocol"
)

// This file turns a recorded response into the response to a retry.

// ResponseOf returns the response in o's record, ready to send. If the body was too
// large to keep, the result has Dropped set, and its digest if the record has one.
// After a replay, the record shares a large body with the result (plainShared).
func ResponseOf(o *fsm.Outcome) (*protocol.Response, error) {
	recorded := o.Record.GetResponse()
	response := Retention(o)
	response.Status, response.Header, response.Dropped = int(recorded.GetStatus()), make(http.Header, len(recorded.GetHeaders())), recorded.GetBodyDropped()
	for _, kept := range recorded.GetHeaders() {
		response.Header[kept.Name] = append(response.Header[kept.Name], kept.Value)
	}
	if response.Dropped {
		response.Digest = hex.EncodeToString(recorded.GetDigest())
		return response, nil
	}
	var err error
	if response.Body, err = plainShared(recorded); err != nil {
		return nil, fmt.Errorf("read recorded response: %w", err)
	}
	if response.Replayed && len(response.Body) > jsonbody.SmallBody { // the caller may keep the record, which would hold a copy of its own
		recorded.Body, recorded.Encoding, recorded.DataOf = response.Body, fsm.BodyEncoding_IDENTITY, ""
	}
	return response, nil
}

// ForResponse returns only those fields of r that ResponseOf reads. A gateway needs no others for a replay.
func ForResponse(r *fsm.Record) *fsm.Record {
	return &fsm.Record{ExpiresAt: r.ExpiresAt, Response: r.Response}
}

// Retention returns a Response that only says how long o's record is still kept, and whether it is a replay.
func Retention(o *fsm.Outcome) *protocol.Response {
	return &protocol.Response{Left: o.Record.Remaining(o.Time), Replayed: o.Code == fsm.Code_REPLAY}
}

// Concurrent replays of one large response share its uncompressed body: 4,000 retries of 500 KB hold
// 500 KB while their clients read, not 2 GB. The pointers are weak, so a body is freed with its last
// replay. Each replay still reads the record, so an erased response is never served from here.
var (
	sharedBodies sync.Map // bodyID -> sharedBody
	bodySeed     = maphash.MakeSeed()
	// bodyLocks let one request decompress a body while the others wait for it.
	bodyLocks [16]sync.Mutex
)

// bodyID identifies a stored body. The digest alone would not do: it comes from a gateway, which
// could claim that of another service's response.
type bodyID struct {
	digest   string
	dataOf   string
	stored   uint64 // hash of the stored bytes
	encoding fsm.BodyEncoding
}

type sharedBody struct {
	first weak.Pointer[byte]
	size  int
}

// find returns the body if it is in memory, or nil.
func (id bodyID) find() []byte {
	if found, ok := sharedBodies.Load(id); ok {
		shared := found.(sharedBody)
		if first := shared.first.Value(); first != nil {
			return unsafe.Slice(first, shared.size)
		}
	}
	return nil
}

// plainShared is r.Plain. Other requests may have the same bytes, so do not change them.
func plainShared(r *fsm.Response) ([]byte, error) {
	if r.GetSize() <= jsonbody.SmallBody {
		return r.Plain()
	}
	id := bodyID{string(r.Digest), r.DataOf, maphash.Bytes(bodySeed, r.Body), r.Encoding}
	if body := id.find(); body != nil { // without the lock: each request that waits there holds its own copy
		return body, nil
	}
	lock := &bodyLocks[id.stored%uint64(len(bodyLocks))]
	lock.Lock()
	defer lock.Unlock()
	if body := id.find(); body != nil {
		return body, nil
	}
	body, err := r.Plain()
	if len(body) > 0 {
		shared := sharedBody{weak.Make(&body[0]), len(body)}
		sharedBodies.Store(id, shared)
		runtime.AddCleanup(&body[0], func(id bodyID) { sharedBodies.CompareAndDelete(id, shared) }, id)
	}
	return body, err
}
