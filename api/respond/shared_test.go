package respond

import (
	"bytes"
	"crypto/rand"
	"runtime"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
)

func TestConcurrentReplaysShareTheirBody(t *testing.T) {
	replay := func(stored *fsm.Response) []byte {
		t.Helper()
		read := fsm.Response{Body: bytes.Clone(stored.Body), Encoding: stored.Encoding, Size: stored.Size, Digest: stored.Digest}
		a, err := ResponseOf(&fsm.Outcome{Code: fsm.Code_REPLAY, Record: &fsm.Record{Response: &read}})
		if err != nil {
			t.Fatal(err)
		}
		if kept, err := read.Plain(); err != nil || &kept[0] != &a.Body[0] {
			t.Errorf("the record keeps its own copy of the body: %v", err)
		}
		return a.Body
	}
	random := make([]byte, 100_000)
	rand.Read(random)
	for _, body := range [][]byte{random, bytes.Repeat([]byte("compressed"), 10_000)} {
		stored := fsm.NewResponse(200, nil, body)
		first := replay(stored)
		runtime.GC()
		if second := replay(stored); &first[0] != &second[0] || !bytes.Equal(second, body) {
			t.Errorf("%v: the second replay has its own body, or a wrong one", stored.Encoding)
		}
		otherBody := append([]byte{^body[0]}, body[1:]...)
		other := fsm.NewResponse(200, nil, otherBody)
		if other.Digest = stored.Digest; !bytes.Equal(replay(other), otherBody) {
			t.Errorf("%v: a response with the digest of another gets its body", stored.Encoding)
		}
		runtime.KeepAlive(first)
	}
	eventually.True(t, "the bodies to go after their last replay", func() bool {
		runtime.GC()
		for range sharedBodies.Range {
			return false
		}
		return true
	})
}
