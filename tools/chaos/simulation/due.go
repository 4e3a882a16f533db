package simulation

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
)

// dueCheck checks, after each commit of a store, what the sweep takes on trust (fsm/standalone.go): an entry
// of the due index that has a value names completed records that are due then, and that no other table names.
//
// To read the whole store after each commit would take too long. But an entry can only become wrong in a batch
// that writes the entry, its record, or a list that names the record. The keys are those of fsm/store.go.
type dueCheck struct {
	before  *store.Mem // the store as it was when the batch began
	written []string
}

func (c *dueCheck) check(after *store.Mem) error {
	for _, key := range c.written {
		var records []string
		switch key[0] {
		case 'd':
			if err := c.checkEntry(after, key); err != nil {
				return err
			}
		case 'r':
			records = []string{key}
		case 'b':
			records = []string{"r" + key[1:]}
		case 'p':
			records = purchaseList(after, key)
		case 's':
			return errors.New("the simulation has no JWTs, so this check does not know their table")
		}
		for _, record := range records {
			for _, db := range []*store.Mem{c.before, after} { // the entries at its old and its new deadline
				at := string(binary.BigEndian.AppendUint64([]byte{'d'}, uint64(stored[fsm.Record](db, record).GetExpiresAt())))
				entries := []string{at + record}
				for list := range after.Scan([]byte(at+"l"), []byte(at+"m")) {
					entries = append(entries, string(list.Key))
				}
				for _, entry := range entries {
					if err := c.checkEntry(after, entry); err != nil {
						return err
					}
				}
			}
		}
	}
	return nil
}

func (c *dueCheck) checkEntry(after *store.Mem, entry string) error {
	value, _ := after.Get([]byte(entry))
	if len(value) == 0 {
		return nil
	}
	at, target := int64(binary.BigEndian.Uint64([]byte(entry[1:]))), entry[9:]
	if target[0] != 'l' {
		return c.checkStandalone(after, at, target)
	}
	for list := value[store.HeaderSize:]; len(list) > 0; { // a due list (fsm/due_list.go)
		key, n := protowire.ConsumeBytes(list)
		_, m := protowire.ConsumeVarint(list[n:])
		if err := c.checkStandalone(after, at, string(key)); err != nil {
			return err
		}
		list = list[n+m:]
	}
	return nil
}

func (c *dueCheck) checkStandalone(after *store.Mem, at int64, key string) error {
	rec := stored[fsm.Record](after, key)
	if rec.GetState() != fsm.State_COMPLETED || rec.ExpiresAt != at {
		return fmt.Errorf("the sweep would remove %q unread at %d, and its record is %v until %d", key, at, rec.GetState(), rec.GetExpiresAt())
	}
	named, _ := after.Get([]byte("b" + key[1:]))
	namespace, _, _ := strings.Cut(key[1:], "\x00")
	for _, version := range []*fsm.Record{stored[fsm.Record](c.before, key), rec} {
		if named != nil || slices.Contains(purchaseList(after, "p"+namespace+"\x00"+string(version.GetPurchase().GetId())), key) {
			return fmt.Errorf("the sweep would remove %q unread, and another table names it", key)
		}
	}
	return nil
}

// purchaseList returns the keys of the records in the list of a purchase.
func purchaseList(db *store.Mem, key string) (records []string) {
	namespace, _, _ := strings.Cut(key[1:], "\x00")
	for _, request := range stored[fsm.SameRequests](db, key).GetRequests() {
		records = append(records, "r"+namespace+"\x00"+request.Key)
	}
	return records
}

// stored returns the message under key, or nil.
func stored[T any, Message interface {
	*T
	UnmarshalVT([]byte) error
}](db *store.Mem, key string) Message {
	value, _ := db.Get([]byte(key))
	if value == nil {
		return nil
	}
	m := Message(new(T))
	payload, err := store.Unseal(store.Pair{Key: []byte(key), Value: value})
	if err := errors.Join(err, m.UnmarshalVT(payload)); err != nil {
		panic(err) // the simulation never damages a store
	}
	return m
}
