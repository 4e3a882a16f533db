package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"
	"unicode/utf8"
	"uuid"

	"github.com/onced/onced/internal/protocol"
)

const createPath = "/create"

// CreateOptions are the options of CreateResource. All are optional.
type CreateOptions struct {
	// Key is the idempotency key, 1 to 255 bytes of visible ASCII. Default: a new UUID.
	Key string
	// AvoidNode is the CreateResult.Node of an earlier call. That node gets this call only if the
	// others fail. Use it to check that another node gives the same response.
	AvoidNode string
	// Fingerprint identifies the caller's input, in up to 255 bytes of UTF-8. A retry is then compared
	// by it instead of the data, which may have a new salt or timestamp. Input that it leaves out can
	// change unnoticed. Build it from parsed fields, and never from a password, since it is stored as a
	// fast hash. Check a password after the replay, as examples/signup does.
	Fingerprint string
	// TTL is how long the key is remembered, 1 s to 720 h. Default: that of the cluster, 24 h. It does not
	// end the resource. A retry with another TTL is a replay, and changes nothing.
	TTL time.Duration
	// ExpiresIn ends the resource after this time, 1 s to 3650 days, and so frees its unique values. Default: it
	// does not expire. A retry is a replay even after that end, and does not move it.
	ExpiresIn time.Duration
	// Replaces is the ID of a resource that is deleted in the same atomic step, so the new resource can take over
	// its unique values. The new one gets a new ID. A retry must have the same Replaces, also with a Fingerprint.
	// "" replaces nothing, so check an ID that comes from a request.
	Replaces string
}

// CreateResult is the response to CreateResource. Send only its Resource on to your own clients: the
// other fields include a node's address.
type CreateResult struct {
	Resource
	// Key is the idempotency key, given or generated.
	Key string
	// Replayed is true if an earlier request created the resource. That request may be an earlier
	// try of this call, whose response was lost.
	Replayed bool
	// Node is the URL of the node that responded, such as "http://127.0.0.1:8002".
	Node string
	// Body is the body of the response. While the key lives, every node sends the same bytes.
	Body []byte
}

// CreateResource stores the JSON encoding of data as a new resource, once per key. Until the key
// expires, a call with the same key and data, or the same key and Fingerprint, gets the original
// response, even if the resource has ended. Pass JSON text as a [json.RawMessage]. Data that
// JSON would garble gets ErrBadRequest: JSON text in a []byte, an io.Reader, a struct without exported
// fields, and text that is not UTF-8.
//
// The error is an [*Error] whose Key is set. If it is Ambiguous, the resource may have been created:
// call again with that key. ErrKeyReused means that the key was used for another request.
// ErrDuplicateResource means that the resource Error.ResourceID has the same value in the unique field
// Error.Field. ErrResourceGone means that the resource to replace has ended: of racing replaces, all but one
// get it. ErrConflict means that a node's release is too old for TTL, ExpiresIn or Replaces.
func (c *Client) CreateResource(ctx context.Context, data any, o CreateOptions) (*CreateResult, error) {
	var one creation
	if one.prepare(data, o) {
		c.create(ctx, &one)
	}
	return one.CreateResult, one.Err
}

// creation is one create, from its arguments to its outcome.
type creation struct {
	key, avoid  string
	value, body []byte // the data, and the whole request
	ambiguous   bool   // a batch may have stored it, before it was left to be sent singly
	CreateOutcome
}

// prepare reports whether the create can be sent. Otherwise it has its error.
func (one *creation) prepare(data any, o CreateOptions) bool {
	one.fail(one.encode(data, o))
	return one.Err == nil
}

func (one *creation) encode(data any, o CreateOptions) error {
	hasKey := o.Key != ""
	if !hasKey {
		o.Key = uuid.New().String()
	}
	one.key, one.avoid = o.Key, o.AvoidNode
	if err := cmp.Or(checkKey(o.Key), checkNotNil(o.Key)); err != nil {
		return err
	}
	value, err := protocol.EncodeJSON(data)
	if err != nil {
		return badArgument(fmt.Errorf("data cannot be encoded as JSON: %w", err))
	}
	if err := checkData(data, value, hasKey); err != nil {
		return err
	}
	if !utf8.ValidString(o.Fingerprint) { // JSON would replace its bytes, so that different ones match
		return newError(ErrBadRequest, fmt.Sprintf("the fingerprint %.40q is not UTF-8: encode a digest as hex", o.Fingerprint))
	}
	var optional []byte
	if o.Fingerprint != "" {
		optional = fmt.Appendf(optional, `,"fingerprint":%s`, encoded(o.Fingerprint))
	}
	if o.TTL != 0 {
		optional = fmt.Appendf(optional, `,"ttl":%s`, encoded(duration(o.TTL)))
	}
	if o.ExpiresIn != 0 {
		optional = fmt.Appendf(optional, `,"expires_in":%s`, encoded(duration(o.ExpiresIn)))
	}
	if o.Replaces != "" {
		optional = fmt.Appendf(optional, `,"replaces":%s`, encoded(o.Replaces))
	}
	one.value = value
	key, _ := jsontext.AppendQuote(nil, o.Key) // it is ASCII
	one.body = slices.Concat([]byte(`{"data":`), value, []byte(`,"idempotencyKey":`), key, optional, []byte("}"))
	return nil
}

// create sends a create as a call of its own.
func (c *Client) create(ctx context.Context, one *creation) {
	c.creating.Add(1)
	defer c.creating.Add(-1)
	q := &request{method: http.MethodPost, path: createPath, data: one.value, body: one.body, want: http.StatusCreated, avoid: one.avoid}
	one.fail(c.call(ctx, q, one.decode))
}

func (one *creation) decode(response *nodeResponse) error {
	resource, err := parseCreated(response.body, one.value)
	if err == nil {
		resource.ExpiresAt, err = parseEnd(response.header)
	}
	if err == nil {
		one.CreateResult = &CreateResult{*resource, one.key, response.header.Get(protocol.ReplayedHeader) != "", response.node, response.body}
	}
	return err
}

// fail sets the error of the create, which may be nil.
func (one *creation) fail(err error) {
	if e, ok := errors.AsType[*Error](err); ok {
		e.Key, e.Ambiguous = one.key, e.Ambiguous || one.ambiguous
	}
	one.Err = explainOlderNode(err)
}

// parseCreated is parseResource for the response to a create. That usually has the data exactly as it
// was sent, and comparing is cheaper than parsing. The resource then keeps sent, which must be JSON that
// nothing else uses: protocol.EncodeJSON copies even a json.RawMessage.
func parseCreated(body, sent []byte) (*Resource, error) {
	id, data, ok := protocol.CutResource(body)
	if ok && bytes.Equal(data, sent) && new(uuid.UUID).UnmarshalText(id) == nil {
		return &Resource{ID: string(id), Data: sent}, nil
	}
	return parseResource(body)
}
