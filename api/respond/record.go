package respond

import (
	"encoding/hex"
	"fmt"
	"net/http"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/protocol"
)

// This file turns a recorded response into the response to a retry.

// ResponseOf returns the response in o's record, ready to send. If the body was too
// large to keep, the result has Dropped set, and its digest if the record has one.
// After a replay, the record shares a large body with the result (shared.go).
func ResponseOf(o *fsm.Outcome) (*protocol.Response, error) {
	response := o.Record.GetResponse()
	a := Retention(o)
	a.Status, a.Header, a.Dropped = int(response.GetStatus()), make(http.Header, len(response.GetHeaders())), response.GetBodyDropped()
	for _, kept := range response.GetHeaders() {
		a.Header[kept.Name] = append(a.Header[kept.Name], kept.Value)
	}
	if a.Dropped {
		a.Digest = hex.EncodeToString(response.GetDigest())
		return a, nil
	}
	var err error
	if a.Body, err = plainShared(response); err != nil {
		return nil, fmt.Errorf("read recorded response: %w", err)
	}
	if a.Replayed && len(a.Body) > jsonbody.SmallBody { // the caller may keep the record, which would hold a copy of its own
		response.Body, response.Encoding = a.Body, fsm.BodyEncoding_IDENTITY
	}
	return a, nil
}

// ForResponse returns only those fields of r that ResponseOf reads. A gateway needs no others for a replay.
func ForResponse(r *fsm.Record) *fsm.Record {
	return &fsm.Record{ExpiresAt: r.ExpiresAt, Response: r.Response}
}

// Retention returns a Response that only says how long o's record is still kept, and whether it is a replay.
func Retention(o *fsm.Outcome) *protocol.Response {
	return &protocol.Response{Left: o.Record.Remaining(o.Time), Replayed: o.Code == fsm.Code_REPLAY}
}
