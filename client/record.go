package client

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// State is the state of a record.
type State string

// The states of a record. A free key has no record.
const (
	Claimed   State = "claimed"
	Completed State = "completed"
	// Unknown: the request began, and no response was recorded, so it may have run.
	Unknown State = "unknown"
	// Cancelled: the key was cancelled before its request ran.
	Cancelled State = "cancelled"
	// Blocked is for List: unknown records whose keys cannot be claimed until they are settled.
	Blocked State = "blocked"
)

// Record is what the cluster stores about a key. Times that do not apply are zero.
type Record struct {
	Key         string
	Namespace   string
	State       State
	Fence       uint64 // the number of the last claim, which every write must name
	Attempt     int
	Fingerprint string
	CreatedAt   time.Time
	// OnLapse, Route, Method and Path are those of the claim. They are empty once the record is
	// completed.
	OnLapse             OnLapse
	Route, Method, Path string
	// MayHaveRun: an attempt with OnLapse Retry may have done the work, whatever later ones say.
	MayHaveRun bool
	// LeaseExpiresAt is set while the record is claimed.
	LeaseExpiresAt time.Time
	CompletedAt    time.Time
	// ExpiresAt is when the record expires. It is zero while the record is claimed.
	ExpiresAt time.Time
	// Response is nil unless the record is completed or cancelled.
	Response *Response
	// SameAs is the earlier request for the same purchase, if there is one. SameLater are later
	// ones that were compared with this one; only Get returns them.
	SameAs    *SameRequest
	SameLater []SameRequest
}

// Response is the response to the request of a key.
type Response struct {
	// Status is 200 to 599.
	Status int
	// Header has the headers that the cluster keeps. When you record a response, it drops all
	// others. Values must be UTF-8.
	Header http.Header
	Body   []byte
	// BodyDropped: the body was too large to keep. Then Digest, in hex, is that of the whole
	// response, if it is known.
	BodyDropped bool
	Digest      string
}

// responseBody is the JSON of a response. It has one of Body, BodyBase64 and BodyDropped.
type responseBody struct {
	Status      int                 `json:"status"`
	Headers     map[string][]string `json:"headers,omitempty"`
	Body        *string             `json:"body,omitempty"`
	BodyBase64  *string             `json:"body_base64,omitempty"`
	BodyDropped bool                `json:"body_dropped,omitempty"`
	Digest      string              `json:"digest,omitempty"`
}

// encode returns r as it is sent. Headers whose names differ only in case are merged.
func (r *Response) encode() (*responseBody, error) {
	if r == nil {
		return nil, errors.New("there is no response")
	}
	out := &responseBody{Status: r.Status, Headers: map[string][]string{}, BodyDropped: r.BodyDropped}
	for _, name := range slices.Sorted(maps.Keys(r.Header)) {
		values := r.Header[name]
		if !utf8.ValidString(strings.Join(values, ",")) {
			return nil, errors.New("a header is not valid UTF-8")
		}
		if len(values) > 0 {
			canonical := http.CanonicalHeaderKey(name)
			out.Headers[canonical] = append(out.Headers[canonical], values...)
		}
	}
	switch text := string(r.Body); {
	case r.BodyDropped:
	case utf8.Valid(r.Body) && len(encoded(text)) <= base64.StdEncoding.EncodedLen(len(text))+len(`""`): // text with many escapes is shorter in base64
		out.Body = &text
	default:
		out.BodyBase64 = new(base64.StdEncoding.EncodeToString(r.Body))
	}
	return out, nil
}

func (b *responseBody) decode() (*Response, error) {
	r := &Response{Status: b.Status, BodyDropped: b.BodyDropped, Digest: b.Digest, Header: make(http.Header, len(b.Headers))}
	for name, values := range b.Headers {
		r.Header[http.CanonicalHeaderKey(name)] = values
	}
	switch {
	case b.Status < 100 || b.Status > 999:
		return nil, fmt.Errorf("its response has status %d", b.Status)
	case b.BodyDropped:
	case b.Body != nil:
		r.Body = []byte(*b.Body)
	case b.BodyBase64 != nil:
		var err error
		if r.Body, err = base64.StdEncoding.DecodeString(*b.BodyBase64); err != nil {
			return nil, fmt.Errorf("decode the body of its response: %w", err)
		}
	default:
		return nil, errors.New("its response has no body")
	}
	return r, nil
}

// recordBody is the JSON of a record. Fields that are one word, such as "fence", go into the
// embedded Record: encoding/json ignores the case of names.
type recordBody struct {
	Record
	CreatedAt      time.Time     `json:"created_at"`
	OnLapse        OnLapse       `json:"on_lapse"`
	MayHaveRun     bool          `json:"may_have_run"`
	LeaseExpiresAt time.Time     `json:"lease_expires_at"`
	CompletedAt    time.Time     `json:"completed_at"`
	ExpiresAt      time.Time     `json:"expires_at"`
	Response       *responseBody `json:"response"`
	SameAs         *SameRequest  `json:"same_as"`
	SameLater      []SameRequest `json:"same_later"`
}

func (b *recordBody) decode() (*Record, error) {
	r := b.Record
	r.CreatedAt, r.OnLapse, r.LeaseExpiresAt, r.CompletedAt, r.ExpiresAt = b.CreatedAt, b.OnLapse, b.LeaseExpiresAt, b.CompletedAt, b.ExpiresAt
	r.Response, r.SameAs, r.SameLater, r.MayHaveRun = nil, b.SameAs, b.SameLater, b.MayHaveRun
	switch {
	case b.Key == "" || b.Fence == 0:
		return nil, errors.New("it is not a record")
	case b.State != Claimed && b.State != Completed && b.State != Unknown && b.State != Cancelled:
		return nil, fmt.Errorf("its state is %.20q", b.State)
	case (b.State == Completed || b.State == Cancelled) != (b.Response != nil):
		return nil, fmt.Errorf("the record's state (%s) does not match the presence or absence of its response", b.State)
	}
	var err error
	if b.Response != nil {
		r.Response, err = b.Response.decode()
	}
	return &r, err
}

func parseRecord(b []byte) (*Record, error) {
	var body recordBody
	if err := json.Unmarshal(b, &body); err != nil {
		return nil, fmt.Errorf("decode record: %w", err)
	}
	return body.decode()
}

func parsePage(b []byte) (*Page, error) {
	var body struct {
		Keys []recordBody `json:"keys"`
		Next string       `json:"next"`
	}
	if err := json.Unmarshal(b, &body); err != nil {
		return nil, fmt.Errorf("decode page: %w", err)
	}
	if body.Keys == nil {
		return nil, errors.New("it is not a page of keys")
	}
	p := &Page{Next: body.Next, Records: make([]*Record, len(body.Keys))}
	for i := range body.Keys {
		var err error
		if p.Records[i], err = body.Keys[i].decode(); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func parseGrant(b []byte, key, attemptID string) (*Claim, error) {
	var body struct {
		recordBody
		Repeated bool `json:"repeated"`
	}
	if err := json.Unmarshal(b, &body); err != nil {
		return nil, fmt.Errorf("decode grant: %w", err)
	}
	if body.State != Claimed || body.Fence == 0 || body.Attempt < 1 {
		return nil, errors.New("it is not a grant")
	}
	return &Claim{Key: key, AttemptID: attemptID, Fence: body.Fence, Attempt: body.Attempt, LeaseExpiresAt: body.LeaseExpiresAt, Repeated: body.Repeated, SameAs: body.SameAs, MayHaveRun: body.MayHaveRun}, nil
}

// notKept returns what is recorded for a response that cannot be kept: only its status. From that,
// the cluster knows whether a purchase was made (see Same). It accepts only 200 to 599, so any other
// status goes into the body of a 500, which counts as a purchase.
func notKept(status int) *Response {
	if limits.IsStatus(status) {
		return &Response{Status: status, BodyDropped: true}
	}
	return &Response{Status: http.StatusInternalServerError, Header: http.Header{"Content-Type": {protocol.ProblemMedia}}, Body: protocol.NotKept(status, "").ForCallers().JSON()}
}

// replay returns the recorded response. A response that could not be kept may be recorded as the
// problem response-not-kept: by notKept with status 500, and by clients up to release 0.3.0 with 410.
// replay turns such a problem back into the original status, with a dropped body.
func (r *ClaimResult) replay() *protocol.Response {
	recorded := r.Record.Response
	response := &protocol.Response{Status: recorded.Status, Header: recorded.Header, Body: recorded.Body, Dropped: recorded.BodyDropped, Digest: recorded.Digest, Left: r.Remaining, Replayed: r.replayed}
	mayBeNotKept := (response.Status == http.StatusGone || response.Status == http.StatusInternalServerError) && response.Header.Get("Content-Type") == protocol.ProblemMedia
	var body problemBody
	if mayBeNotKept && json.Unmarshal(response.Body, &body) == nil && body.Code() == ErrResponseNotKept {
		response.Status, response.Dropped, response.Digest = body.OriginalStatus, true, body.OriginalDigest
	}
	return response
}

// replayOf returns the recorded response of a completed or cancelled record that Get has returned.
func (c *Client) replayOf(record *Record) *protocol.Response {
	return (&ClaimResult{Record: record, Remaining: record.ExpiresAt.Sub(c.now()), replayed: true}).replay()
}
