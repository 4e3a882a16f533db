package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/onced/onced/fsm/store"
	"google.golang.org/protobuf/encoding/protowire"
)

// This file encodes and decodes the entries of the raft log, and the keys and values of the store.
// Entries and values begin with a version and a digest. A node stops if one is corrupt, or if the
// log has something that it does not know.

// ErrUndecodable marks a log entry that this binary does not understand. The node must stop: if it
// skipped the entry, its state would differ from that of its peers, and nobody would notice.
var ErrUndecodable = errors.New("entry cannot be decoded")

// EncodeEntry returns the payload of one log entry: the cluster time, and encoded Commands that are
// applied in this order.
//
// The payload is a version byte, the xxhash64 of the rest (8 bytes, big endian), and an Entry.
func EncodeEntry(time int64, commands [][]byte) []byte {
	e := &Entry{Time: time, Commands: commands}
	return appendValue(make([]byte, 0, store.HeaderSize+e.SizeVT()), nil, e)
}

// CheckEntry returns an error unless data has the digest that it was encoded with. It decodes
// nothing.
func CheckEntry(data []byte) error {
	if _, err := store.Unseal(Pair{Value: data}); err != nil {
		return fmt.Errorf("check entry of %d bytes: %w", len(data), ErrCorrupt)
	}
	return nil
}

// The field numbers of Entry. decodeEntry parses them by hand, so that commands are not copied.
const (
	entryTime     protowire.Number = 1
	entryCommands protowire.Number = 2
)

// decodeEntry is the inverse of EncodeEntry. The commands are parts of data.
func decodeEntry(data []byte) (time int64, commands [][]byte, err error) {
	if err := CheckEntry(data); err != nil {
		return 0, nil, err
	}
	for b := data[store.HeaderSize:]; len(b) > 0; {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return 0, nil, fmt.Errorf("decode entry: %w: %w", ErrUndecodable, protowire.ParseError(n))
		}
		b = b[n:]
		switch {
		case number == entryTime && kind == protowire.VarintType:
			var v uint64
			v, n = protowire.ConsumeVarint(b)
			time = int64(v)
		case number == entryCommands && kind == protowire.BytesType:
			var c []byte
			c, n = protowire.ConsumeBytes(b)
			commands = append(commands, c)
		default:
			return 0, nil, fmt.Errorf("decode entry: %w: field %d of type %d", ErrUndecodable, number, kind)
		}
		if n < 0 {
			return 0, nil, fmt.Errorf("decode entry: %w: %w", ErrUndecodable, protowire.ParseError(n))
		}
		b = b[n:]
	}
	return time, commands, nil
}

// Withdrawn lists the records that a log entry forgets or erases, and the tokens that it revokes or
// rotates. A starting node collects these from the entries that it has not applied yet. Until it has
// applied them, it must not replay such a record or accept such a token.
type Withdrawn struct {
	Keys   []Key
	Tokens []string // ids
}

// Withdraws reports whether c removes a response that nodes may be replaying.
func (c *Command) Withdraws() bool { return c.Kind == Kind_FORGET || c.Kind == Kind_ERASE }

// ReadWithdrawn returns the time of an entry, and what it withdraws. It does not decode other
// commands, so it accepts some entries at which Apply fails.
func ReadWithdrawn(data []byte) (time int64, w Withdrawn, err error) {
	time, commands, err := decodeEntry(data)
	if err != nil {
		return 0, w, err
	}
	for _, b := range commands {
		if !mayBeOfKind(b, Kind_FORGET, Kind_ERASE, Kind_ROTATE_TOKEN, Kind_REVOKE_TOKEN) {
			continue
		}
		c, err := decodeCommand(b)
		if err != nil {
			return 0, w, err
		}
		if c.Withdraws() {
			w.Keys = append(w.Keys, Key{Namespace: c.Namespace, Key: c.Key})
		} else {
			w.Tokens = append(w.Tokens, c.Token.GetId())
		}
	}
	return time, w, nil
}

// mayBeOfKind reports whether an encoded command may be of one of these kinds. It reads the first
// field only, which is the kind in every command that this program has encoded. If it is another
// field, mayBeOfKind returns true.
func mayBeOfKind(command []byte, kinds ...Kind) bool {
	number, wireType, n := protowire.ConsumeTag(command)
	if n < 0 || number != 1 || wireType != protowire.VarintType {
		return true
	}
	got, n := protowire.ConsumeVarint(command[n:])
	return n < 0 || slices.Contains(kinds, Kind(got))
}

// decodeCommand refuses a command with anything that this binary does not know. A newer binary
// would act on it, and the states of the two nodes would differ.
func decodeCommand(b []byte) (*Command, error) {
	c := new(Command)
	if err := c.UnmarshalVT(b); err != nil {
		return nil, fmt.Errorf("decode command: %w: %w", ErrUndecodable, err)
	}
	switch {
	case c.Kind <= Kind_KIND_NONE || c.Kind > Kind_ERASE:
		return nil, fmt.Errorf("decode command: %w: kind %d", ErrUndecodable, c.Kind)
	case !c.onlyKnown():
		return nil, fmt.Errorf("decode command: %w: unknown field or value in %v", ErrUndecodable, c.Kind)
	case c.Kind == Kind_FEATURE_LEVEL && c.Level > FeatureLevel:
		return nil, fmt.Errorf("decode command: %w: %w: feature level %d, this binary has %d", ErrUndecodable, ErrLaterRelease, c.Level, FeatureLevel)
	}
	return c, nil
}

// CheckCommand decodes a command. It returns ErrUndecodable if this binary would not apply it.
// Check each command that others have encoded before it goes into the log: there it would stop
// every node.
func CheckCommand(b []byte) (*Command, error) { return decodeCommand(b) }

// onlyKnown reports whether this binary knows every field and every enumerated value in c, and in
// the messages that c contains.
func (c *Command) onlyKnown() bool {
	known := len(c.unknownFields) == 0 &&
		c.Surface >= 0 && c.Surface <= Surface_SURFACE_GATEWAY &&
		c.OnLapse >= 0 && c.OnLapse <= OnLapse_BLOCK
	if r := c.Response; r != nil {
		known = known && len(r.unknownFields) == 0 && r.Encoding >= 0 && r.Encoding <= BodyEncoding_ZSTD
		for _, h := range r.Headers {
			known = known && len(h.unknownFields) == 0
		}
	}
	for _, u := range c.Uniques {
		known = known && len(u.unknownFields) == 0
	}
	for _, m := range c.Nodes {
		known = known && len(m.unknownFields) == 0
	}
	if c.Origin != nil {
		known = known && len(c.Origin.unknownFields) == 0
		for _, h := range c.Origin.Repeat {
			known = known && len(h.unknownFields) == 0
		}
	}
	if c.Subject != nil {
		known = known && len(c.Subject.unknownFields) == 0
	}
	if c.Same != nil {
		known = known && len(c.Same.unknownFields) == 0
	}
	if token := c.Token; token != nil {
		known = known && len(token.unknownFields) == 0 && token.Role >= 0 && token.Role <= Role_GATEWAY
		for _, s := range token.Secrets {
			known = known && len(s.unknownFields) == 0
		}
	}
	return known
}

// message is what the generated types have in common.
type message interface {
	SizeVT() int
	MarshalToSizedBufferVT([]byte) (int, error)
	UnmarshalVT([]byte) error
}

// appendValue appends what is stored for m under key: a sealed value (store.Seal) with m as its
// payload. A log entry is encoded the same way, with an empty key.
func appendValue(b, key []byte, m message) []byte {
	start := len(b)
	b = append(b, make([]byte, store.HeaderSize+m.SizeVT())...)
	if _, err := m.MarshalToSizedBufferVT(b[start+store.HeaderSize:]); err != nil {
		panic(err) // no message has a field that cannot be encoded
	}
	store.Seal(b[start:], key)
	return b
}

// readStored returns what is stored under key, or nil. T is the type that the table of key has.
func readStored[T any](from store.Reader, key []byte) (*T, error) {
	value, err := from.Get(key)
	if err != nil || value == nil {
		return nil, err
	}
	return openAs[T](Pair{Key: key, Value: value})
}

// openAs is openStored for a table whose type is known.
func openAs[T any](p Pair) (*T, error) {
	x, err := openStored(p)
	if err != nil {
		return nil, err
	}
	return x.(*T), nil
}

// openStored checks and decodes a stored value of any table, and returns its message. For tableUnique
// it returns the resource id as bytes. For tableDue and tableBlocked, which have no values, nil.
func openStored(p Pair) (any, error) {
	if len(p.Key) == 0 {
		return nil, store.Corrupt(p.Key, "a key is empty")
	}
	var m message
	switch p.Key[0] {
	case tableMeta:
		m = new(Meta)
	case tableTokens:
		m = new(Tokens)
	case tableRecord:
		m = new(Record)
	case tableResource:
		m = new(Resource)
	case tableDone:
		m = new(Done)
	case tablePurchase:
		m = new(SameRequests)
	case tableSubject:
		m = new(SubjectEntry)
	case tableUnique:
		return store.Unseal(p)
	case tableDue, tableBlocked:
		return nil, nil
	default:
		return nil, store.Corrupt(p.Key, "there is no such table")
	}
	payload, err := store.Unseal(p)
	if err != nil {
		return nil, err
	}
	if err := m.UnmarshalVT(payload); err != nil {
		return nil, store.Corrupt(p.Key, err.Error())
	}
	switch x := m.(type) {
	case *Record:
		if x.State <= State_ABSENT || x.State > State_UNKNOWN {
			return nil, store.Corrupt(p.Key, "a record is in no state")
		}
	case *Done:
		if x.Outcome == nil {
			return nil, store.Corrupt(p.Key, "a remembered command has no outcome")
		}
	}
	return m, nil
}

// The first byte of a key in the store names its table. Each comment reads "rest of the key: value".
// On disk, the tables from 'o' on are kept in generations (store/generation.go). The letters from
// 'v' on are reserved for package store.
const (
	tableTokens   = 'a' // Tokens
	tableBlocked  = 'b' // namespace, key of a blocked record: nothing
	tableDue      = 'd' // time, store key of what expires then: nothing
	tableMeta     = 'm' // Meta
	tableResource = 'o' // namespace, id: Resource
	tablePurchase = 'p' // namespace, Purchase.id: SameRequests
	tableRecord   = 'r' // namespace, key: Record
	tableSubject  = 's' // Subject.id, key, and except in the first entry a fingerprint: SubjectEntry
	tableDone     = 't' // request id: Done
	tableUnique   = 'u' // namespace, field, value: resource id
)

var (
	metaKey   = []byte{tableMeta}
	tokensKey = []byte{tableTokens}
)

// appendName appends the key of a record or a resource. A NUL ends the namespace, so the keys of
// "shop" are not among those of "shop2".
func appendName(b []byte, table byte, namespace, name string) []byte {
	b = append(slices.Grow(b, 2+len(namespace)+len(name)), table)
	b = append(b, namespace...)
	b = append(b, 0)
	return append(b, name...)
}

// splitName is the inverse of appendName.
func splitName(key []byte) (namespace, name string, ok bool) {
	for i := 1; i < len(key); i++ {
		if key[i] == 0 {
			return string(key[1:i]), string(key[i+1:]), true
		}
	}
	return "", "", false
}

// appendBlockedKey appends the key that a record has in the table of blocked keys.
func appendBlockedKey(b, record []byte) []byte {
	return append(append(b, tableBlocked), record[1:]...)
}

func appendDoneKey(b, requestID []byte) []byte {
	return append(append(b, tableDone), requestID...)
}

func appendPurchaseKey(b []byte, namespace string, id []byte) []byte {
	return append(appendName(b, tablePurchase, namespace, ""), id...)
}

// appendFirstEntryKey appends the store key of the first entry for a subject and a key (subject.go).
func appendFirstEntryKey(b, subject []byte, key string) []byte {
	return append(append(append(b, tableSubject), subject...), key...)
}

// otherEntryKey returns the store key of a further entry. first is the store key of the first one.
func otherEntryKey(first, fingerprint []byte) []byte {
	return slices.Concat(first, []byte{0}, fingerprint)
}

func appendUniqueKey(b []byte, namespace string, u *Unique) []byte {
	b = appendName(b, tableUnique, namespace, u.Field)
	b = append(b, 0)
	return append(b, u.Value...)
}

// appendDueKey appends the key that says in the due index (tableDue) when target expires. Times are
// never negative, so their bytes sort like the numbers.
func appendDueKey(b []byte, at int64, target []byte) []byte {
	b = append(b, tableDue)
	b = binary.BigEndian.AppendUint64(b, uint64(at))
	return append(b, target...)
}

// splitDueKey is the inverse of appendDueKey. target is a part of key.
func splitDueKey(key []byte) (at int64, target []byte, ok bool) {
	if len(key) < 1+8+2 {
		return 0, nil, false
	}
	return int64(binary.BigEndian.Uint64(key[1:])), key[9:], true
}
