package fsm

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/onced/onced/fsm/store"
)

func TestHashIsAboveCompression(t *testing.T) {
	body := bytes.Repeat([]byte("a"), 5000)
	hashes := map[[32]byte]bool{}
	for _, compressed := range []bool{true, false} {
		r := newRig(t)
		r.do(claim("A"))
		r.do(create("B", "id", key("k2")))
		resp := NewResponse(200, nil, body)
		if !compressed {
			resp.Body, resp.Encoding = body, BodyEncoding_IDENTITY
		}
		r.do(command(Kind_COMPLETE, "c", []change{fenced(1), func(c *Command) { c.Response = resp }}))
		r.do(create("C", "id2", key("k3"), func(c *Command) { c.Response = resp }))
		hashes[r.hash()] = true
	}
	if len(hashes) != 1 {
		t.Error("the same body, stored in two ways, has two hashes")
	}
}

func TestHashTakesABodyThatCannotBeDecompressed(t *testing.T) {
	r := newRig(t)
	r.do(claim("A"))
	c := complete(1, "x")
	c.Response.Encoding, c.Response.Body = BodyEncoding_ZSTD, []byte("no zstd")
	if o := r.do(c); o.Code != Code_OK {
		t.Fatalf("the outcome is %s", brief(o))
	}
	r.hash()
}

func TestHashLeavesOutWhatIsRaftsAlone(t *testing.T) {
	r := newRig(t)
	before := r.hash()
	if _, err := r.Apply([]LogEntry{{Index: 50, Term: 9, Configuration: []byte("c")}}); err != nil {
		t.Fatal(err)
	}
	if r.hash() != before {
		t.Error("the hash depends on raft's configuration, index or term")
	}
}

// It changes one field after the other. Hash each new field, or say here why not.
func TestHashCoversEveryField(t *testing.T) {
	leftOut := map[protoreflect.FullName]bool{
		"onced.fsm.v1.Meta.applied_index":        true, // raft's
		"onced.fsm.v1.Meta.applied_term":         true,
		"onced.fsm.v1.Meta.configuration":        true,
		"onced.fsm.v1.Meta.configuration_index":  true,
		"onced.fsm.v1.Response.data_of":          true, // never stored
		"onced.fsm.v1.Resource.id":               true,
		"onced.fsm.v1.Resource.expires_at":       true,
		"onced.fsm.v1.Outcome.repeated":          true, // never remembered
		"onced.fsm.v1.Outcome.expired_resources": true,
		"onced.fsm.v1.Outcome.outcomes":          true,
		"onced.fsm.v1.Outcome.reason":            true,
		"onced.fsm.v1.Outcome.count":             true,
		"onced.fsm.v1.Outcome.former":            true,
		"onced.fsm.v1.Outcome.restored_fence":    true,
	}
	for _, test := range []struct {
		key  []byte
		make func() (root message, part proto.Message)
	}{
		{metaKey, func() (message, proto.Message) { x := &Meta{}; return x, x }},
		{metaKey, func() (message, proto.Message) {
			x := &Meta{Nodes: []*Node{node("n1", "a", 'A')}}
			return x, x.Nodes[0]
		}},
		{tokensKey, func() (message, proto.Message) { x := &Tokens{}; return x, x }},
		{tokensKey, func() (message, proto.Message) { x := &Token{}; return &Tokens{Tokens: []*Token{x}}, x }},
		{tokensKey, func() (message, proto.Message) {
			x := &Secret{}
			return &Tokens{Tokens: []*Token{{Secrets: []*Secret{x}}}}, x
		}},
		{claimedKey, func() (message, proto.Message) { x := completedRecord(); return x, x }},
		{claimedKey, func() (message, proto.Message) { x := completedRecord(); return x, x.Response }},
		{claimedKey, func() (message, proto.Message) { x := completedRecord(); return x, x.Response.Headers[0] }},
		{claimedKey, func() (message, proto.Message) { x := &Origin{}; return &Record{State: State_CLAIMED, Origin: x}, x }},
		{claimedKey, func() (message, proto.Message) { x := &Note{}; return &Record{State: State_CLAIMED, Note: x}, x }},
		{claimedKey, func() (message, proto.Message) {
			x := &Purchase{}
			return &Record{State: State_CLAIMED, Purchase: x}, x
		}},
		{claimedKey, func() (message, proto.Message) {
			x := &Subject{}
			return &Record{State: State_CLAIMED, Subject: x}, x
		}},
		{[]byte{tableSubject}, func() (message, proto.Message) { x := &SubjectEntry{}; return x, x }},
		{purchaseKey, func() (message, proto.Message) { x := &SameRequests{}; return x, x }},
		{purchaseKey, func() (message, proto.Message) {
			x := &SameRequest{}
			return &SameRequests{Requests: []*SameRequest{x}}, x
		}},
		{resourceKey, func() (message, proto.Message) { x := &Resource{Body: []byte("body")}; return x, x }},
		{endKey(resourceKey), func() (message, proto.Message) { x := &End{}; return x, x }},
		{metaKey, func() (message, proto.Message) { x := &UniqueField{}; return &Meta{UniqueFields: []*UniqueField{x}}, x }},
		{doneKey, func() (message, proto.Message) { x := &Done{Outcome: &Outcome{Code: Code_OK}}; return x, x }},
		{doneKey, func() (message, proto.Message) { x := &Done{Outcome: &Outcome{Code: Code_OK}}; return x, x.Outcome }},
	} {
		root, part := test.make()
		before := hashOf(t, test.key, root)
		fields := part.ProtoReflect().Descriptor().Fields()
		for i := range fields.Len() {
			f := fields.Get(i)
			root, part := test.make()
			part.ProtoReflect().Set(f, other(part.ProtoReflect(), f))
			if changed := hashOf(t, test.key, root) != before; changed == leftOut[f.FullName()] {
				t.Errorf("the hash changes with %s: %t", f.FullName(), changed)
			}
		}
	}
}

func completedRecord() *Record {
	return &Record{State: State_COMPLETED, Response: response(200, "body")}
}

// other returns a value that f does not have in m.
func other(m protoreflect.Message, f protoreflect.FieldDescriptor) protoreflect.Value {
	switch {
	case f.IsList() && f.Kind() == protoreflect.BytesKind:
		list := m.NewField(f)
		list.List().Append(protoreflect.ValueOfBytes([]byte("other")))
		return list
	case f.IsList():
		list := m.NewField(f).List()
		for range m.Get(f).List().Len() + 1 {
			list.AppendMutable()
		}
		return protoreflect.ValueOfList(list)
	case f.Kind() == protoreflect.MessageKind:
		if m.Has(f) {
			return m.NewField(f)
		}
		return protoreflect.ValueOfMessage(m.NewField(f).Message())
	case f.Kind() == protoreflect.EnumKind:
		if m.Get(f).Enum() == 1 {
			return protoreflect.ValueOfEnum(2)
		}
		return protoreflect.ValueOfEnum(1)
	case f.Kind() == protoreflect.BoolKind:
		return protoreflect.ValueOfBool(!m.Get(f).Bool())
	case f.Kind() == protoreflect.StringKind:
		return protoreflect.ValueOfString(m.Get(f).String() + "x")
	case f.Kind() == protoreflect.BytesKind:
		return protoreflect.ValueOfBytes(append(bytes.Clone(m.Get(f).Bytes()), 'x'))
	case f.Kind() == protoreflect.Uint64Kind:
		return protoreflect.ValueOfUint64(m.Get(f).Uint() + 1)
	case f.Kind() == protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(uint32(m.Get(f).Uint()) + 1)
	case f.Kind() == protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(int32(m.Get(f).Int()) + 1)
	default:
		return protoreflect.ValueOfInt64(m.Get(f).Int() + 1)
	}
}

// hashOf returns the hash of a state that only has root.
func hashOf(t *testing.T, key []byte, root message) [32]byte {
	t.Helper()
	db := store.NewMem()
	m, err := Open(db)
	if err != nil {
		t.Fatal(err)
	}
	put(t, db, key, root)
	h, err := m.Hash()
	if err != nil {
		t.Fatal(err)
	}
	return h
}
