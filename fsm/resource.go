package fsm

import (
	"slices"
	"strings"
	"time"

	"github.com/onced/onced/fsm/store"
)

// This file has a stored resource, and the response that follows from it. Resources from below FollowLevel
// store the whole body of that response, and their records its headers.

const statusCreated = 201

// NewResource returns Command.Resource for data, which is JSON. Like NewResponse, it compresses large data.
func NewResource(data []byte) *Resource {
	body, encoding := compress(data)
	return &Resource{Body: body, Encoding: encoding, Size: int64(len(data)), DataOnly: true}
}

// Plain returns the body of the response to r's create. The bytes may be those of r, so do not change them.
func (r *Resource) Plain() ([]byte, error) {
	body, err := plain(r.GetBody(), r.GetEncoding(), r.GetSize())
	if err == nil && r.GetDataOnly() {
		body = encodeResource(r.Id, body)
	}
	return body, err
}

// Retries must get the same bytes from every release, so encodeResource, createdHeaders and ExpiryHeader never change.

func encodeResource(id string, data []byte) []byte {
	return slices.Concat([]byte(`{"id":"`+id+`","data":`), data, []byte("}"))
}

func createdHeaders(id string) []*Header {
	return []*Header{{Name: "Content-Type", Value: "application/json"}, {Name: "Location", Value: "/resources/" + id}}
}

// ExpiryHeader returns the header that shows when a resource expires.
func ExpiryHeader(at int64) *Header {
	return &Header{Name: "Onced-Expires-At", Value: time.UnixMilli(at).UTC().Format("2006-01-02T15:04:05.000Z")}
}

// Fill completes the response of a create's record with its resource.
func (x *Record) Fill(r *Resource) {
	x.Response.Body, x.Response.Encoding, x.Response.Size = r.Body, r.Encoding, r.Size
	if r.DataOnly {
		x.Response.DataOf = x.ResourceId
		x.Response.Headers = append(createdHeaders(x.ResourceId), x.Response.Headers...)
	}
}

// row is what the store has about one id. Either part may be nil.
type row struct {
	key      []byte // of the resource
	resource *Resource
	end      *End
}

// readRow reads the End first. In the other order, a reader could find an ended resource, and miss the End that was swept with it.
func readRow(from store.Reader, namespace, id string) (r row, err error) {
	if strings.Contains(id, "\x00") { // it could name an End
		return row{}, nil
	}
	r.key = appendName(nil, tableResource, namespace, id)
	if r.end, err = readStored[End](from, endKey(r.key)); err == nil {
		r.resource, err = readStored[Resource](from, r.key)
	}
	return r.joined(), err
}

// joined sets the fields of the resource that are not stored with it.
func (r row) joined() row {
	if r.resource != nil {
		r.resource.Id, r.resource.ExpiresAt = splitName(r.key).Key, r.end.GetAt()
	}
	return r
}

func (r row) namespace() string { return splitName(r.key).Namespace }

func (r row) exists(now int64) bool { return r.resource != nil && !r.end.reached(now) }

// view is the state as a command or a reader sees it.
type view struct {
	from store.Reader
	meta *Meta
	now  int64
}

func (t *transaction) view() view { return view{t.batch, t.meta, t.meta.Time} }

func (m *Machine) view() view { return view{m.store, m.Meta(), m.readTime()} }

// exists is row.exists, without decoding the resource.
func (v view) exists(namespace, id string) (bool, error) {
	key := appendName(nil, tableResource, namespace, id)
	if end, err := readStored[End](v.from, endKey(key)); err != nil || end.reached(v.now) {
		return false, err
	}
	stored, err := v.from.Get(key)
	return stored != nil, err
}
