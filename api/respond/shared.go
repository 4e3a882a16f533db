package respond

import (
	"hash/maphash"
	"runtime"
	"sync"
	"unsafe"
	"weak"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
)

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
	id := bodyID{string(r.Digest), maphash.Bytes(bodySeed, r.Body), r.Encoding}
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
