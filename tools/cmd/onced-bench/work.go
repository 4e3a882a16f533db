// This file has the operations of the load. A generator makes their keys and values, an operator
// sends them over one connection and checks the responses, and an outcome says how each ended.

package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/tools/internal/rawhttp"
)

// The kinds of work.
const (
	workNew    = "new"    // POST with a key that was never used
	workReplay = "replay" // the same POST again
	workClaim  = "claim"  // claim and complete a new key, timed together
)

// generator makes the keys and values of all requests. A request depends only on the seed and its
// number: request 7 always has the same key and body, so a replay needs no stored copy of it.
type generator struct {
	seed     uint64
	min, max int    // size of a value in bytes
	padding  []byte // at least max bytes that JSON does not escape
}

// letters are 64 characters that JSON does not escape.
const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"

// appendRandomText appends n letters that no other text shares, so that a store cannot compress them away.
func appendRandomText(b []byte, n int) []byte {
	var bits uint64
	for i := range n {
		if i%10 == 0 { // ten letters take 60 bits
			bits = rand.Uint64()
		}
		b, bits = append(b, letters[bits%64]), bits/64
	}
	return b
}

func newGenerator(seed uint64, sizes byteRange) *generator {
	random := rand.New(rand.NewPCG(seed, 0))
	padding := make([]byte, sizes.max+64<<10)
	for i := range padding {
		padding[i] = letters[random.IntN(len(letters))]
	}
	return &generator{seed: seed, min: sizes.min, max: sizes.max, padding: padding}
}

// mix maps n to another number, one to one, and spreads it over all 64 bits (the last
// step of splitmix64).
func mix(n uint64) uint64 {
	n ^= n >> 30
	n *= 0xbf58476d1ce4e5b9
	n ^= n >> 27
	n *= 0x94d049bb133111eb
	return n ^ n>>31
}

// appendKey appends the idempotency key of a request: a version 4 UUID.
func (g *generator) appendKey(b []byte, number uint64) []byte {
	var id [16]byte
	binary.BigEndian.PutUint64(id[:8], mix(mix(number)^g.seed))
	binary.BigEndian.PutUint64(id[8:], mix(number+g.seed))
	id[6] = id[6]&0x0f | 0x40 // version
	id[8] = id[8]&0x3f | 0x80 // variant
	b = hex.AppendEncode(b, id[:4])
	for _, part := range [][]byte{id[4:6], id[6:8], id[8:10], id[10:]} {
		b = append(b, '-')
		b = hex.AppendEncode(b, part)
	}
	return b
}

// text returns the random characters in the value of a request. It leaves room for overhead bytes
// of JSON around them.
func (g *generator) text(number uint64, overhead int) []byte {
	h := mix(number ^ g.seed>>1) // chooses a piece of the padding
	length := g.min + int(h%uint64(g.max-g.min+1)) - overhead
	start := int(h>>32) % (len(g.padding) - length)
	return g.padding[start : start+length]
}

// appendData appends the value of a request: a JSON object of min to max bytes.
func (g *generator) appendData(b []byte, number uint64) []byte {
	const before, after = `{"note":"`, `"}`
	b = append(b, before...)
	b = append(b, g.text(number, len(before)+len(after))...)
	return append(b, after...)
}

// outcome says how an operation ended. For a refusal it is the status, such as "503".
type outcome string

const (
	done  outcome = "done"
	wrong outcome = "wrong" // a response that onced's contract does not allow

	// No response. The operation has failed and is not repeated.
	connectionError outcome = "connection"
	timedOut        outcome = "timeout"
	protocolError   outcome = "protocol"

	// Operations start at a fixed rate, and no connection was free for this one.
	unsent outcome = "unsent"
)

// operator runs operations on one connection, and checks the responses. It writes requests into
// buffers that it uses again, as the load shares the machine with the nodes. Only one goroutine may
// use it.
type operator struct {
	*rawhttp.Conn
	generator *generator
	recorded  [][]byte // the first responses to the keys that are replayed, by number
	// responseBytes, unless it is 0, makes each request a payment whose response has that size (payment.go).
	responseBytes int

	credential string // a header line, or empty
	request    []byte // the current request, with its body
	body       []byte // of the current request
}

func (b *bench) newOperator(c *rawhttp.Conn) *operator {
	o := &operator{Conn: c, generator: b.generator, recorded: b.recorded, responseBytes: b.responseBytes}
	if b.token != "" {
		o.credential = "\r\nAuthorization: Bearer " + b.token
	}
	return o
}

// operation runs one operation. detail explains every outcome except done.
type operation func(ctx context.Context, number uint64) (result outcome, detail error)

// operation returns the function for a kind of work.
func (o *operator) operation(work string) operation {
	switch work {
	case workReplay:
		return o.replay
	case workClaim:
		return o.claim
	default:
		return o.create
	}
}

// create creates a resource and checks that the response is no replay.
func (o *operator) create(ctx context.Context, number uint64) (outcome, error) {
	a, data, err := o.post(ctx, number)
	if err != nil {
		return outcomeOfError(err)
	}
	if a.Status != 201 {
		return outcomeOfStatus(a)
	}
	if a.Replayed {
		return wrong, fmt.Errorf("a new key got a replay")
	}
	return o.checkCreated(a, data)
}

// replay repeats a recorded request and checks that the response is the recorded one.
func (o *operator) replay(ctx context.Context, number uint64) (outcome, error) {
	number %= uint64(len(o.recorded))
	a, _, err := o.post(ctx, number)
	if result, err := checkReplay(a, err); result != done {
		return result, err
	}
	if !bytes.Equal(a.Body, o.recorded[number]) {
		return wrong, fmt.Errorf("replayed %.200q, recorded was %.200q", a.Body, o.recorded[number])
	}
	return done, nil
}

// checkReplay checks everything about the response to a replay except its body.
func checkReplay(a rawhttp.Response, err error) (outcome, error) {
	switch {
	case err != nil:
		return outcomeOfError(err)
	case a.Status != 201:
		return outcomeOfStatus(a)
	case !a.Replayed:
		return wrong, errors.New("a replay without Idempotent-Replayed: true: it was run again")
	}
	return done, nil
}

// record creates a resource and keeps the response for replay to compare with. It may be retried.
func (o *operator) record(ctx context.Context, number uint64) (outcome, error) {
	a, data, err := o.post(ctx, number)
	if err != nil {
		return outcomeOfError(err)
	}
	if a.Status != 201 {
		return outcomeOfStatus(a)
	}
	result, detail := o.checkCreated(a, data)
	if result == done {
		o.recorded[number] = bytes.Clone(a.Body)
	}
	return result, detail
}

// post sends a request, and returns the response and the value sent. The value is valid
// until the next operation.
func (o *operator) post(ctx context.Context, number uint64) (rawhttp.Response, []byte, error) {
	if o.responseBytes > 0 {
		return o.postPayment(ctx, number)
	}
	return o.postCreate(ctx, number)
}

// postCreate sends POST /create to a node.
func (o *operator) postCreate(ctx context.Context, number uint64) (rawhttp.Response, []byte, error) {
	o.body = append(o.body[:0], `{"idempotencyKey":"`...)
	o.body = o.generator.appendKey(o.body, number)
	o.body = append(o.body, `","data":`...)
	start := len(o.body)
	o.body = o.generator.appendData(o.body, number)
	data := o.body[start:]
	o.body = append(o.body, '}')
	o.request = append(o.request[:0], "POST /create"...)
	o.finishRequest()
	a, err := o.Exchange(ctx, o.request)
	return a, data, err
}

// claim claims a new key, and completes it under the fence that it got.
func (o *operator) claim(ctx context.Context, number uint64) (outcome, error) {
	o.body = append(o.body[:0], `{"lease":"30s","on_lapse":"retry"}`...)
	o.keyRequest(number, "/claim")
	a, err := o.Exchange(ctx, o.request)
	if err != nil {
		return outcomeOfError(err)
	}
	if a.Status != 201 {
		return outcomeOfStatus(a)
	}
	fence, found := fenceOf(a.Body)
	if !found || !bytes.Contains(a.Body, []byte(`"state":"claimed"`)) {
		return wrong, fmt.Errorf("claim responded with %.200q", a.Body)
	}

	const before, after = `,"response":{"status":201,"headers":{"Content-Type":["text/plain"]},"body":"`, `"}}`
	o.body = append(o.body[:0], `{"fence":`...)
	o.body = strconv.AppendUint(o.body, fence, 10)
	o.body = append(o.body, before...)
	text := o.generator.text(number, 0)
	o.body = append(o.body, text...)
	o.body = append(o.body, after...)
	o.keyRequest(number, "/complete")
	if a, err = o.Exchange(ctx, o.request); err != nil {
		return outcomeOfError(err)
	}
	if a.Status != 200 {
		return outcomeOfStatus(a)
	}
	responseFence, found := fenceOf(a.Body)
	completed := bytes.Contains(a.Body, []byte(`"state":"completed"`)) && bytes.Contains(a.Body, text)
	if !found || responseFence != fence || !completed {
		return wrong, fmt.Errorf("complete with fence %d responded with %.200q", fence, a.Body)
	}
	return done, nil
}

// keyRequest builds a call of the Key API. o.body has its body.
func (o *operator) keyRequest(number uint64, call string) {
	o.request = append(o.request[:0], "POST /v1/keys/"...)
	o.request = o.generator.appendKey(o.request, number)
	o.request = append(o.request, call...)
	o.finishRequest()
}

// finishRequest adds everything after the path. o.body has the body.
func (o *operator) finishRequest() {
	o.request = append(o.request, " HTTP/1.1\r\nHost: localhost"...)
	o.request = append(o.request, o.credential...)
	o.finishHeaders()
}

// finishHeaders adds the last headers and the body in o.body.
func (o *operator) finishHeaders() {
	o.request = append(o.request, "\r\nContent-Type: application/json\r\nContent-Length: "...)
	o.request = strconv.AppendInt(o.request, int64(len(o.body)), 10)
	o.request = append(o.request, "\r\n\r\n"...)
	o.request = append(o.request, o.body...)
}

// checkCreated checks that the body of a response is {"id":"…","data":data}. POST /create and the
// service behind the gateway both respond in this form.
func checkCreated(a rawhttp.Response, data []byte) (outcome, error) {
	id, got, ok := protocol.CutResource(bytes.TrimSuffix(a.Body, []byte("\n")))
	if !ok || len(id) != 36 || !bytes.Equal(got, data) {
		return wrong, fmt.Errorf("create with data %.200q responded with %.200q", data, a.Body)
	}
	return done, nil
}

func outcomeOfError(err error) (outcome, error) {
	var network net.Error
	switch {
	case errors.Is(err, rawhttp.ErrProtocol):
		return protocolError, err
	case errors.As(err, &network) && network.Timeout():
		return timedOut, err
	default:
		return connectionError, err
	}
}

// outcomeOfStatus returns the outcome for an unexpected status. An error status is a refusal,
// anything else is wrong.
func outcomeOfStatus(a rawhttp.Response) (outcome, error) {
	if a.Status < 400 {
		return wrong, fmt.Errorf("status %d: %.200q", a.Status, a.Body)
	}
	return outcome(strconv.Itoa(a.Status)), fmt.Errorf("status %d: %.200q", a.Status, a.Body)
}

// fenceOf returns the field "fence" of a response. onced writes JSON without spaces, and
// no string before the fence can contain that text.
func fenceOf(body []byte) (fence uint64, found bool) {
	_, rest, found := bytes.Cut(body, []byte(`"fence":`))
	if !found {
		return 0, false
	}
	digits := 0
	for digits < len(rest) && rest[digits] >= '0' && rest[digits] <= '9' {
		digits++
	}
	fence, err := strconv.ParseUint(string(rest[:digits]), 10, 53)
	return fence, err == nil
}
