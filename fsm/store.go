package fsm

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/onced/onced/fsm/store"
)

// This file says how the state is laid out in a store.Store, an ordered map from bytes to bytes.
//
// The first byte of a key in the store names its table. So the record of the key k1 in the namespace
// shop is stored under "rshop\x00k1". Each comment says what a table is for, and then "rest of the
// key → value". The values with capital letters are messages of fsm.proto.
//
// The letter decides how a table is kept on disk (store/generation.go). Tables with many keys in no
// order take one from 'o' to 'u', and are grouped by age. Others take one below 'o'.
const (
	tableTokens   = 'a' // all access tokens: nothing → Tokens
	tableBlocked  = 'b' // lists the blocked keys: namespace, key → nothing
	tableDue      = 'd' // lists what expires next: time, its key in the store → nothing, or a size (standalone.go). Also due lists (due_list.go)
	tableExtra    = 'e' // the further resources that have a value of tableUnique: field, namespace, hash of the value, id → nothing
	tableMeta     = 'm' // time, nodes and counters of the cluster: nothing → Meta
	tableResource = 'o' // what POST /create has made: namespace, id → Resource. With a NUL after the id → End (end.go)
	tablePurchase = 'p' // finds one order that was sent under two keys (same.go): namespace, its hash → SameRequests
	tableRecord   = 'r' // what became of each key: namespace, key → Record
	tableSubject  = 's' // finds a record after its caller has renewed a JWT (subject.go): caller, key, perhaps a fingerprint → SubjectEntry
	tableDone     = 't' // the outcome of a command that may be sent twice (copies.go): request id → Done
	tableUnique   = 'u' // the index of the unique fields (unique_index.go): namespace, field, hash of its value → resource id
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

// endKey returns the key of a resource's End, which directly follows the resource in a scan.
func endKey(resource []byte) []byte { return append(slices.Clip(resource), 0) }

// splitEndKey returns the key of the resource for a key of tableResource, and whether that is an endKey.
func splitEndKey(key []byte) (_ []byte, isEnd bool) { return bytes.CutSuffix(key, []byte{0}) }

// splitName is the inverse of appendName.
func splitName(key []byte) Key {
	namespace, name, _ := bytes.Cut(key[1:], []byte{0})
	return Key{string(namespace), string(name)}
}

// appendBlockedKey appends the key in tableBlocked for a key in tableRecord.
func appendBlockedKey(b, record []byte) []byte {
	return append(append(b, tableBlocked), record[1:]...)
}

func appendDoneKey(b, requestID []byte) []byte {
	return append(append(b, tableDone), requestID...)
}

func appendPurchaseKey(b []byte, namespace string, id []byte) []byte {
	return append(appendName(b, tablePurchase, namespace, ""), id...)
}

// appendFirstEntryKey appends the key in tableSubject for the first request of a caller (the subject
// of a JWT) under key. If the caller uses key for other requests too, these get an otherEntryKey.
func appendFirstEntryKey(b, subject []byte, key string) []byte {
	return append(append(append(b, tableSubject), subject...), key...)
}

// otherEntryKey returns the key of the first entry, followed by the hash of another request.
func otherEntryKey(first, fingerprint []byte) []byte {
	return slices.Concat(first, []byte{0}, fingerprint)
}

func appendUniqueKey(b []byte, namespace string, u *Unique) []byte {
	b = appendName(b, tableUnique, namespace, u.Field)
	b = append(b, 0)
	return append(b, u.Value...)
}

// extraRange returns the range of a field's keys in tableExtra.
func extraRange(field string) (from, to []byte) {
	from = appendName(nil, tableExtra, field, "")
	return from, append(bytes.Clone(from[:len(from)-1]), 1) // 1 comes after the NUL
}

// extraKey returns the key in tableExtra for a resource with the value u. With an empty id, it is the prefix of all such keys.
func extraKey(namespace string, u *Unique, id string) []byte {
	return slices.Concat(appendName(nil, tableExtra, u.Field, namespace), []byte{0}, u.Value, []byte(id))
}

// splitExtraKey is the inverse of extraKey.
func splitExtraKey(key []byte) (namespace string, u *Unique, id string, ok bool) {
	field, rest, _ := bytes.Cut(key[1:], []byte{0})
	name, rest, _ := bytes.Cut(rest, []byte{0})
	if len(rest) <= digestSize {
		return "", nil, "", false
	}
	return string(name), &Unique{Field: string(field), Value: bytes.Clone(rest[:digestSize])}, string(rest[digestSize:]), true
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

// message is what the generated types have in common.
type message interface {
	SizeVT() int
	MarshalToSizedBufferVT([]byte) (int, error)
	UnmarshalVT([]byte) error
}

// appendValue appends what is stored for m under key: a version, a digest (store.Seal), and m
// itself. A log entry is encoded the same way, with an empty key.
func appendValue(b, key []byte, m message) []byte {
	start := len(b)
	b = appendUnsealed(b, m)
	store.Seal(b[start:], key)
	return b
}

// appendUnsealed appends room for the header of a value, and m.
func appendUnsealed(b []byte, m message) []byte {
	start := len(b)
	b = append(b, make([]byte, store.HeaderSize+m.SizeVT())...)
	if _, err := m.MarshalToSizedBufferVT(b[start+store.HeaderSize:]); err != nil {
		panic(err) // no message has a field that cannot be encoded
	}
	return b
}

// readStored returns the value stored under key, or nil. T is the type of the values in its table.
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
// it returns the resource id as bytes, and for a due list a dueList. For the rest of tableDue, tableBlocked and tableExtra, whose keys alone are state, nil.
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
		if _, isEnd := splitEndKey(p.Key); isEnd {
			m = new(End)
		}
	case tableDone:
		m = new(Done)
	case tablePurchase:
		m = new(SameRequests)
	case tableSubject:
		m = new(SubjectEntry)
	case tableUnique:
		return store.Unseal(p)
	case tableDue, tableBlocked, tableExtra:
		if isDueList(p.Key) {
			return openDueList(p)
		}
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

type (
	Store = store.Store
	Batch = store.Batch
	Pair  = store.Pair
)
