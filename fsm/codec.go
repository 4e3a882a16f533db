package fsm

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/onced/onced/fsm/store"
)

// This file encodes and decodes the entries of the raft log. A node stops if an entry is corrupt, or
// has something that it does not know.

// ErrUndecodable means that this binary does not understand a log entry. The node must stop: if it
// skipped the entry, its state would differ from that of its peers, and nobody would notice.
var ErrUndecodable = errors.New("entry cannot be decoded")

// ErrCorruptEntry means that a log entry does not match its checksum. The node must stop. It is not
// store.ErrCorrupt, because the store is intact, and a restart may read or receive a good copy of the entry.
var ErrCorruptEntry = errors.New("log entry is corrupt")

// EncodeEntry returns the payload of one log entry: the cluster time, and encoded Commands that are
// applied in this order.
//
// The payload is a version byte, the xxhash64 of the rest (8 bytes, big endian), and an Entry.
func EncodeEntry(time int64, commands [][]byte) []byte {
	e := &Entry{Time: time, Commands: commands}
	return appendValue(make([]byte, 0, store.HeaderSize+e.SizeVT()), nil, e)
}

// The field numbers of Entry. decodeEntry parses them by hand, so that commands are not copied.
const (
	entryTime     protowire.Number = 1
	entryCommands protowire.Number = 2
)

// decodeEntry is the inverse of EncodeEntry. The commands are parts of data.
func decodeEntry(data []byte) (time int64, commands [][]byte, err error) {
	if _, err := store.Unseal(Pair{Value: data}); err != nil {
		return 0, nil, fmt.Errorf("check entry of %d bytes: %w", len(data), ErrCorruptEntry)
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
func (c *Command) Withdraws() bool { return c.Kind == Kind_FORGET || c.Kind == Kind_ERASE || c.Erase }

// mayWithdraw has the kinds that ReadWithdrawn decodes. KindOf returns the first if it cannot tell.
var mayWithdraw = []Kind{Kind_KIND_NONE, Kind_FORGET, Kind_ERASE, Kind_DELETE_RESOURCE, Kind_ROTATE_TOKEN, Kind_REVOKE_TOKEN}

// ReadWithdrawn returns the time of an entry, and what it withdraws. It does not decode other
// commands, so it accepts some entries at which Apply fails.
func ReadWithdrawn(data []byte) (time int64, w Withdrawn, err error) {
	time, commands, err := decodeEntry(data)
	if err != nil {
		return 0, w, err
	}
	for _, b := range commands {
		if !slices.Contains(mayWithdraw, KindOf(b)) {
			continue
		}
		c, err := CheckCommand(b)
		if err != nil {
			return 0, w, err
		}
		if c.Withdraws() {
			w.Keys = append(w.Keys, Key{Namespace: c.Namespace, Key: c.Key})
		} else if c.Token != nil {
			w.Tokens = append(w.Tokens, c.Token.GetId())
		}
	}
	return time, w, nil
}

// KindOf returns the kind of a command that this program has encoded, without decoding the rest. Otherwise it may return 0.
func KindOf(command []byte) Kind {
	if len(command) < 2 || command[0] != byte(protowire.EncodeTag(1, protowire.VarintType)) {
		return 0
	}
	kind, _ := protowire.ConsumeVarint(command[1:])
	return Kind(kind)
}

// NotAfterOf returns the field NotAfter of an encoded command, or 0, without decoding the rest.
func NotAfterOf(command []byte) int64 {
	ms, _ := protowire.ConsumeVarint(encodedField(command, 3, protowire.VarintType))
	return int64(ms)
}

// KeyOf returns the field Key of an encoded command, without decoding the rest.
func KeyOf(command []byte) []byte {
	key, _ := protowire.ConsumeBytes(encodedField(command, 5, protowire.BytesType))
	return key
}

// encodedField returns the encoded value of a field of a command, or nil.
func encodedField(command []byte, field protowire.Number, of protowire.Type) []byte {
	for len(command) > 0 {
		number, wireType, n := protowire.ConsumeField(command)
		if n < 0 {
			break
		}
		if number == field && wireType == of {
			return command[protowire.SizeTag(field):n]
		}
		command = command[n:]
	}
	return nil
}

// CheckCommand decodes a command. It returns ErrUndecodable for anything that this binary does not
// know: a newer one would act on it, and the states of the two nodes would differ. Check each command
// that others have encoded before it goes into the log: there it would stop every node.
func CheckCommand(b []byte) (*Command, error) {
	c := new(Command)
	if err := c.UnmarshalVT(b); err != nil {
		return nil, fmt.Errorf("decode command: %w: %w", ErrUndecodable, err)
	}
	switch {
	case c.Kind <= Kind_KIND_NONE || c.Kind > Kind_BATCH:
		return nil, fmt.Errorf("decode command: %w: kind %d", ErrUndecodable, c.Kind)
	case !c.onlyKnown():
		return nil, fmt.Errorf("decode command: %w: unknown field or value in %v", ErrUndecodable, c.Kind)
	case c.Kind == Kind_FEATURE_LEVEL && c.Level > FeatureLevel:
		return nil, fmt.Errorf("decode command: %w: %w: feature level %d, this binary has %d", ErrUndecodable, ErrLaterRelease, c.Level, FeatureLevel)
	}
	return c, nil
}

func allKnown(uniques []*Unique) bool {
	return !slices.ContainsFunc(uniques, func(u *Unique) bool { return len(u.unknownFields) > 0 })
}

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
	if r := c.Resource; r != nil {
		known = known && len(r.unknownFields) == 0 && r.Encoding >= 0 && r.Encoding <= BodyEncoding_ZSTD
	}
	known = known && allKnown(c.Uniques) && allKnown(c.ReplacedUniques)
	for _, create := range c.Creates {
		known = known && create.onlyKnown()
	}
	if c.Step != nil {
		known = known && len(c.Step.unknownFields) == 0
		for _, r := range c.Step.Resources {
			known = known && len(r.unknownFields) == 0
		}
	}
	for _, node := range c.Nodes {
		known = known && len(node.unknownFields) == 0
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
