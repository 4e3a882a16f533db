package api

import (
	"bytes"
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"net/http"
	"time"

	"github.com/onced/onced/api/respond"
	"github.com/onced/onced/internal/httpserver"
	"github.com/onced/onced/internal/jsonbody"
	"github.com/onced/onced/internal/protocol"
)

// This file reads and writes the lines of POST /create/batch. Each takes the steps of create.go.

// maxBatchHold is how long all lines of a batch together wait for the build of a unique field, as the others wait with them.
const maxBatchHold = time.Second

// batchTypes are the media types of a batch, besides JSON.
var batchTypes = []string{protocol.BatchMedia, "application/x-ndjson", formType}

func (s *server) createBatch(x *exchange) error {
	lines, err := s.readLines(x)
	if err != nil {
		return err
	}
	further := int64(max(len(lines)-1, 0))
	defer s.inBatches.Add(-further)
	tooMany := s.checkInFlight(x.ordinal+s.inBatches.Add(further)-further, len(lines))

	x.hasLines = len(lines) > 0
	results := newBatchResults(x, lines)
	var pending []*creation
	for _, line := range lines {
		c := s.newLine(results, line.index)
		switch {
		case tooMany != nil:
			c.end(nil, tooMany)
		case int64(len(line.text)) > s.cfg.MaxBody:
			c.end(nil, protocol.ProblemOfSize(s.cfg.MaxBody))
		case s.admitCreate(c, s.fieldsOf(line.text)):
			pending = append(pending, c)
		}
	}
	if len(pending) > 0 {
		held, cancel := context.WithTimeout(x.context(), maxBatchHold)
		defer cancel()
		s.newStoring(held, x).store(pending, results.flush)
	}
	return results.close()
}

type batchLine struct {
	index int
	text  []byte
}

// readLines returns the lines of a batch that are not blank.
func (s *server) readLines(x *exchange) (lines []batchLine, _ error) {
	if x.r.Header[protocol.KeyHeader] != nil {
		return nil, protocol.BadRequest.With(`a batch has no key of its own: leave out the header Idempotency-Key, and give each line the field "idempotencyKey"`)
	}
	if checkMediaType(x.r.Header, batchTypes) != nil {
		return nil, protocol.UnsupportedMediaType.With("send the batch as " + protocol.BatchMedia + ", in UTF-8, without Content-Encoding")
	}
	body, err := s.readBody(x, s.maxBody(x))
	if err != nil {
		return nil, err
	}
	body, reason := jsonbody.JSONText(body)
	if reason != "" {
		return nil, protocol.BadRequest.With("the body " + reason)
	}
	if jsontext.Value(body).Kind() == '[' { // its last element could be a whole line, and would be stored alone
		return nil, protocol.BadRequest.With("the body is a JSON array: send JSON Lines, with one create on each line, as `jq -c '.[]'` writes them")
	}
	index := 0
	for text := range bytes.Lines(body) {
		if text = bytes.TrimRight(text, " \t\r\n"); len(text) > 0 {
			lines = append(lines, batchLine{index, text})
		}
		if index++; len(lines) > protocol.MaxBatchLines {
			return nil, protocol.TooLarge.With(fmt.Sprintf("the batch has more than %d lines, and had no effect: split it", protocol.MaxBatchLines))
		}
	}
	return lines, nil
}

// newLine returns the create of a line. It is counted and logged as a POST /create.
func (s *server) newLine(results *batchResults, index int) *creation {
	x := *results.x
	x.route, x.taken = createRoute, nil
	c := &creation{x: &x, minimal: results.minimal}
	c.end = func(response *protocol.Response, err error) {
		defer x.releaseMemory()
		result := protocol.BatchResult{Index: index, ID: c.newID}
		if err != nil {
			x.problem = s.problemOf(&x, err)
			result.Status, result.RetryAfter, result.Body = x.problem.Status, x.problem.RetryAfter, string(x.problem.JSON())
			result.CutOff = respond.IsCutOff(x.ResponseWriter)
		} else {
			result.Status, result.Replayed, result.Body = response.Status, response.Replayed, string(response.Body)
			result.TTL, result.ExpiresAt = int64(max(response.Left, 0)/time.Second), response.Header.Get(protocol.ExpiresHeader)
		}
		results.add(&result, x.problem)
		x.status = result.Status
		s.account(&x)
	}
	return c
}

// batchResults is the response to a batch. Its status is 200, unless every line gets the same kind of 503. Then that
// is the response to the whole request, by which a load balancer knows that it should try another node.
type batchResults struct {
	x         *exchange
	unsent    bytes.Buffer
	maxUnsent int
	minimal   bool
	common    *protocol.Problem // the 503 that all lines have got so far
	mixed     bool              // there is none
}

// newBatchResults lets the results of new keys leave in one write. No budget counts their buffer, so a small
// request with large replays gets only a small one.
func newBatchResults(x *exchange, lines []batchLine) *batchResults {
	const addedToLine = 128
	expected := 0
	for _, line := range lines {
		expected = min(expected+len(line.text)+addedToLine, 3*jsonbody.SmallBody)
	}
	b := &batchResults{x: x, maxUnsent: expected + jsonbody.SmallBody, minimal: protocol.PrefersMinimal(x.r.Header)}
	if b.minimal {
		expected = min(expected, len(lines)*addedToLine)
	}
	b.unsent.Grow(expected + expected/4) // package json wants a quarter to be free
	return b
}

func (b *batchResults) add(result *protocol.BatchResult, p *protocol.Problem) {
	b.mixed = b.mixed || result.Status != http.StatusServiceUnavailable || b.common != nil && !b.common.Is(p)
	b.common = p
	_ = json.MarshalWrite(&b.unsent, result, jsontext.AllowInvalidUTF8(true)) // nothing else can fail
	b.unsent.WriteByte('\n')
	if b.unsent.Len() > b.maxUnsent {
		b.flush()
	}
}

// flush sends the lines so far, unless the status is still open.
func (b *batchResults) flush() {
	if !b.mixed || b.unsent.Len() == 0 {
		return
	}
	if b.x.status == 0 {
		h := b.x.Header()
		h.Set("Content-Type", protocol.BatchMedia)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("X-Accel-Buffering", "no") // or nginx would keep a replay waiting for the new keys
		b.x.WriteHeader(http.StatusOK)
	}
	// The client may have disconnected. Its creates go on, like a single one.
	_, _ = httpserver.WritePieces(b.x.ResponseWriter, b.unsent.Bytes(), b.x.timeout)
	_ = http.NewResponseController(b.x.ResponseWriter).Flush()
	if b.unsent.Reset(); b.unsent.Cap() > 4*b.maxUnsent { // it has held a large response
		b.unsent = bytes.Buffer{}
	}
}

func (b *batchResults) close() error {
	switch {
	case !b.mixed && b.common != nil:
		b.x.sendProblem(b.common)
	case b.x.status == 0:
		return b.x.send(http.StatusOK, protocol.BatchMedia, b.unsent.Bytes())
	default:
		b.flush()
	}
	return nil
}
