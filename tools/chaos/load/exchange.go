package load

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/tools/chaos/check"
	"github.com/onced/onced/tools/chaos/history"
)

// This file sends one call over HTTP, and reduces its response to a history.Response. Of a recorded
// response the history keeps only a hash (Digest), and the key that its body names (ownerIn).

const (
	// These headers are for Upstream, the simulated service behind the gateway. It records the call's
	// id from callHeader. moodHeader tells it how to misbehave, such as by responding with 500.
	callHeader = "X-Call"
	moodHeader = "X-Mood"

	maxResponse = 16 << 20 // a page has up to 8 MiB of resources
)

// request is what is sent for a call.
type request struct {
	method, url string
	header      http.Header
	body        []byte
	slow        bool // the client stalls before the last byte of a large body, and before it reads the response
}

// exchange sends r once, and records c in the history with its response, or with the failure if there
// is none. ctx ends with the load, but exchange still waits for the response.
func (l *Load) exchange(ctx context.Context, c *history.Call, r request) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), l.cfg.Timeout+time.Duration(c.Wait))
	defer cancel()
	c.ID = l.callsMade.Add(1)
	var sent atomic.Bool // without a connection, nothing can have been sent
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { sent.Store(true) }})
	c.Begin = l.cfg.Clock()
	response, err := l.send(ctx, c, r)
	if err == nil {
		c.End, c.Response = l.cfg.Clock(), response
		l.responses.Add(1)
	} else {
		c.End, c.Failure = history.Never, err.Error()
		if !sent.Load() {
			c.Failure = check.Unsent
		}
	}
	l.cfg.History.Call(c)
}

// open sends r, and returns when its response begins.
func (l *Load) open(ctx context.Context, c *history.Call, r request) (*http.Response, error) {
	// With a plain reader net/http cannot rewind the body, and so never sends the request
	// again by itself.
	var sent io.Reader = struct{ io.Reader }{bytes.NewReader(r.body)}
	if last := len(r.body) - 1; r.slow && last >= largeResponse {
		sent = io.MultiReader(bytes.NewReader(r.body[:last]), stall{}, bytes.NewReader(r.body[last:]))
	}
	req, err := http.NewRequestWithContext(ctx, r.method, r.url, sent)
	if err != nil {
		return nil, fmt.Errorf("build request: %w", err)
	}
	req.ContentLength = int64(len(r.body))
	if len(r.body) == 0 {
		req.Body = http.NoBody
	}
	if len(r.body) > 0 {
		req.Header.Set("Content-Type", "application/json")
	}
	maps.Copy(req.Header, r.header)
	if c.Wait > 0 {
		req.Header.Set("Prefer", fmt.Sprintf("wait=%d", int(time.Duration(c.Wait)/time.Second)))
	}
	if c.ID%2 == 0 { // every second call says that its client could ask other nodes
		req.Header.Set(protocol.FailoverHeader, protocol.FailoverDefault)
	}
	req.Header.Set(callHeader, strconv.FormatUint(c.ID, 10))
	res, err := l.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("send request: %w", err)
	}
	return res, nil
}

func (l *Load) send(ctx context.Context, c *history.Call, r request) (*history.Response, error) {
	res, err := l.open(ctx, c, r)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	if r.slow {
		time.Sleep(stallFor)
	}
	body, err := io.ReadAll(io.LimitReader(res.Body, maxResponse+1))
	if err != nil {
		return nil, fmt.Errorf("read response: %w", err)
	}
	if len(body) > maxResponse {
		return nil, errors.New("read response: it is too long")
	}
	return responseOf(c.Kind, res.StatusCode, res.Header, body)
}

// responseOf reads a response. One that cannot be read counts as no response.
func responseOf(kind history.Kind, status int, header http.Header, body []byte) (*history.Response, error) {
	a := &history.Response{Status: status, Replayed: header.Get(protocol.ReplayedHeader) == "true"}
	if slug, resource := problemIn(header, body); slug != "" {
		a.Problem, a.Resource = slug, resource
		if !history.IsRecorded(slug) {
			return a, nil
		}
	}
	switch kind {
	case history.Create, history.Gateway:
		if header.Get(protocol.TTLHeader) != "" { // it was recorded
			a.Digest, a.Owner = Digest(status, header, body), ownerIn(body)
		}
		if kind == history.Create && status == http.StatusCreated {
			a.Resource = strings.TrimPrefix(header.Get("Location"), protocol.ResourcesPath)
		}
		return a, a.ReadExpiry(header)
	case history.Resource:
		if status == http.StatusOK {
			a.Digest, a.Owner = resourceDigest(header, body), ownerIn(body)
		}
		return a, a.ReadExpiry(header)
	case history.Search, history.Duplicates, history.Follow:
		if status != http.StatusOK {
			return a, nil
		}
		if kind == history.Follow && header.Get("Preference-Applied") == "" {
			return nil, errors.New("read page: the node's release cannot be followed")
		}
		return a, a.ReadPage(kind, body)
	case history.Renew, history.Release, history.Forget, history.Delete, history.AddField, history.RemoveField:
		return a, nil
	}
	if status/100 != 2 || len(body) == 0 {
		return a, nil
	}
	return a, readRecord(a, body)
}

// resourceDigest turns the response to GET /resources/ID into the digest of the 201 that created the
// resource, so that the two can be compared. The body is the same, and Location follows from the id.
func resourceDigest(header http.Header, body []byte) string {
	id, _, ok := protocol.CutResource(body)
	if !ok {
		return "malformed"
	}
	kept := http.Header{"Location": {protocol.ResourcesPath + string(id)}, "Content-Type": header["Content-Type"]}
	return Digest(http.StatusCreated, kept, body)
}

// record is a record, or a granted claim, as the Key API returns it.
type record struct {
	State    string            `json:"state"`
	Fence    uint64            `json:"fence"`
	Attempt  int               `json:"attempt"`
	Repeated bool              `json:"repeated"`
	Response *recordedResponse `json:"response"`
}

type recordedResponse struct {
	Status     int                 `json:"status"`
	Headers    map[string][]string `json:"headers"`
	Body       *string             `json:"body,omitempty"`
	BodyBase64 *string             `json:"body_base64,omitempty"`
}

// readRecord fills in a from a record of the Key API.
func readRecord(a *history.Response, body []byte) error {
	var r record
	if err := json.Unmarshal(body, &r); err != nil {
		return fmt.Errorf("read record: %w", err)
	}
	a.State, a.Fence, a.Attempt, a.Repeated = r.State, r.Fence, r.Attempt, r.Repeated
	if r.Response == nil {
		return nil
	}
	var responseBody []byte
	switch {
	case r.Response.Body != nil:
		responseBody = []byte(*r.Response.Body)
	case r.Response.BodyBase64 != nil:
		var err error
		if responseBody, err = base64.StdEncoding.DecodeString(*r.Response.BodyBase64); err != nil {
			return fmt.Errorf("read recorded body: %w", err)
		}
	}
	a.Digest, a.Owner = Digest(r.Response.Status, r.Response.Headers, responseBody), ownerIn(responseBody)
	if r.Response.Status == http.StatusConflict {
		var refusal struct {
			Operation string `json:"operation"`
		}
		// onced records a 409 if the same purchase was made under another key, and names that key's
		// operation in the body. A 409 that a holder of the claim has recorded may have any body.
		_ = json.Unmarshal(responseBody, &refusal)
		a.Operation = refusal.Operation
	}
	return nil
}

// problemIn returns the type of a problem from onced, such as "in-progress", and the resource that
// it names. For other responses both are empty.
func problemIn(header http.Header, body []byte) (slug, resource string) {
	if !strings.HasPrefix(header.Get("Content-Type"), "application/problem+json") {
		return "", ""
	}
	var p struct {
		Type     string `json:"type"`
		Resource string `json:"resource_id"`
	}
	if json.Unmarshal(body, &p) != nil {
		return "", ""
	}
	slug, _ = strings.CutPrefix(p.Type, "urn:onced:")
	return slug, p.Resource
}

// ownerIn returns the "namespace/key" for which a response was made. The load writes it into every
// body, so that a response for another key is noticed. A created resource has it inside "data", and
// other responses at the top. So one of the two fields is empty.
func ownerIn(body []byte) string {
	var b struct {
		Owner string `json:"owner"`
		Data  struct {
			Owner string `json:"owner"`
		} `json:"data"`
	}
	if json.Unmarshal(body, &b) != nil {
		return ""
	}
	return b.Owner + b.Data.Owner
}

// Digest identifies a response by its status, kept headers and body.
func Digest(status int, header http.Header, body []byte) string {
	h := sha256.New()
	fmt.Fprintf(h, "%d\n", status)
	for _, name := range slices.Sorted(maps.Keys(header)) {
		if protocol.StandardHeader(http.CanonicalHeaderKey(name)) {
			fmt.Fprintf(h, "%s: %q\n", http.CanonicalHeaderKey(name), header[name])
		}
	}
	h.Write(body)
	return hex.EncodeToString(h.Sum(nil)[:8])
}
