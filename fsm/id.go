package fsm

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// From FollowLevel on, each id is above that of every resource committed before it. So a reader that continues after
// the last id that it has seen misses nothing. An id is a UUID of version 7:
//
//	0198c5f2-7a41 - 7 00c - 9b1d - 3f5a8e20c4d7
//	time in ms        count  check  random
//
// Time and count together are the position, which rises with each create in the log, even with one that stores nothing.
// So an id does not depend on earlier outcomes, which a salvage can change. The check is 14 bits of a hash of the rest
// and the namespace. By it, an erase tells an id whose row is gone from one that was mistyped or sent to the wrong namespace.

const countBits = 12

// advanceID moves on to the position of the next create. After 4,096 in one millisecond, the count carries into the time.
func (t *transaction) advanceID() {
	if t.meta.FeatureLevel >= FollowLevel {
		t.meta.IdPosition = max(t.meta.IdPosition+1, uint64(t.meta.Time)<<countBits)
	}
}

func (t *transaction) newID(c *Command) string {
	return formatID(c.Namespace, t.meta.IdPosition, [6]byte(c.RequestId))
}

// IDAt returns an id for a create below FollowLevel. now is cluster time, so that all ids of that level come before the others.
func IDAt(now int64, random [6]byte) string {
	return formatID("" /* so it passes no check */, uint64(now)<<countBits, random)
}

func formatID(namespace string, position uint64, random [6]byte) string {
	var id [16]byte
	binary.BigEndian.PutUint64(id[:], position>>countBits<<16|0x7000|position&(1<<countBits-1))
	copy(id[10:], random[:])
	var hash xxhash.Digest
	hash.Reset()
	_, _ = hash.Write(id[:])
	_, _ = hash.WriteString(namespace)
	binary.BigEndian.PutUint16(id[8:], 0x8000|uint16(hash.Sum64())>>2)
	text := hex.AppendEncode(make([]byte, 0, 36), id[:4])
	for _, group := range [][]byte{id[4:6], id[6:8], id[8:10], id[10:]} {
		text = hex.AppendEncode(append(text, '-'), group)
	}
	return string(text)
}

// parseID is the inverse of formatID. ok is false unless id is a UUID of version 7.
func parseID(id string) (position uint64, random [6]byte, ok bool) {
	b, err := hex.DecodeString(strings.ReplaceAll(id, "-", ""))
	if err != nil || len(b) != 16 || len(id) != 36 || id[8] != '-' || b[6]>>4 != 7 {
		return 0, random, false
	}
	first := binary.BigEndian.Uint64(b)
	return first>>16<<countBits | first&(1<<countBits-1), [6]byte(b[10:]), true
}

// hasIssued reports whether id is one that newID returns in this namespace.
func (x *Meta) hasIssued(namespace, id string) bool {
	position, random, ok := parseID(id)
	return ok && position > x.FirstIdPosition && id == formatID(namespace, position, random)
}

// HasPassed reports whether id is a UUID of version 7, and all ids to come are above it.
func (x *Meta) HasPassed(id string) bool {
	position, _, ok := parseID(id)
	return ok && position <= x.IdPosition
}

// FeedOf returns the Key in Applied.Changed that says that a namespace has a new resource.
func FeedOf(namespace string) Key { return Key{Namespace: namespace} }

// beginIDs puts the position above all ids that senders have chosen, when the cluster reaches FollowLevel. Releases up
// to 0.19.0 took those from the wall clock of any node, so the time of the latest one may lie in the future.
func (t *transaction) beginIDs(latest int64) {
	t.meta.FirstIdPosition = uint64(min(max(latest, t.meta.Time), maxTime)+1) << countBits
	t.meta.IdPosition = t.meta.FirstIdPosition
}

// LatestIDTime returns Command.LatestIdTime. It takes two seeks for each namespace with resources.
func (m *Machine) LatestIDTime() (int64, error) {
	latest := m.Meta().Time
	namespaces, err := m.namesUnder([]byte{tableResource})
	for _, namespace := range namespaces {
		from, to := nameRange(tableResource, namespace, "", IDAt(latest, [6]byte{}))
		for p, err := range yielding(m.store.Scan(from, to)) {
			if err != nil {
				return 0, fmt.Errorf("find latest id: %w", err)
			}
			if position, _, ok := parseID(string(p.Key[bytes.IndexByte(p.Key, 0)+1:])); ok {
				latest = max(latest, int64(position>>countBits))
			}
		}
	}
	return latest, err
}

// idsPerMillisecond is more than a cluster creates. A skip of so many for each millisecond since 1970 passes the ids of the
// original cluster, and those of any cluster that was restored from the same backup before. It is about a year.
const idsPerMillisecond = 64

// skipIDs raises the position of a restored cluster above the ids that were lost with the original one, which
// followers may have as their cursors. A second suffices for that, unless the position is further ahead of the clock.
func (t *transaction) skipIDs() {
	switch soon := uint64(t.meta.Time+1000) << countBits; {
	case t.meta.Fence == 0, t.meta.FeatureLevel < FollowLevel: // 0: a new cluster
	case t.meta.IdPosition > soon:
		t.meta.IdPosition += uint64(t.meta.Time) * idsPerMillisecond
	default:
		t.meta.IdPosition = soon
	}
}
