package fsm

import "encoding/binary"

// A record is standalone if it is completed, and no table but the due index names it. To remove it, a node
// needs only its key, and its size for the store's counts. So its entry in the due index has that size as its
// value, and the sweep does not read the record. Every other entry has no value:
//
//	key in the due index   value   the sweep
//	12:00:00 k1            412     removes k1 unread
//	12:00:00 k2            none    reads k2, which is in the list of a purchase, and takes it off that list
//	12:00:01 k3            none    reads k3, which release 0.10.0 wrote
//
// Nothing checks such an entry, so a wrong one would remove a live key. It stays right because a record that is
// standalone remains so until its deadline moves or it is removed, and both delete the entry. That also holds under
// releases up to 0.10.0, which ignore the value. Only ERASE and DELETE_RESOURCE can change such a record and keep its
// deadline. They change only its response, so an older release leaves only a wrong size, which is harmless.

// standalone excludes withheld records (withheld.go), although no other table names them. A refused duplicate
// can be granted later, with a lease that ends at the old deadline. An older release would keep the entry then.
func (x *Record) standalone() bool {
	return x.State == State_COMPLETED && x.Withheld == Withheld_NOT_WITHHELD && x.listing() == listing{} && x.entries().fence == 0
}

// standaloneValue returns the value in the due index for a standalone record that takes size bytes.
func standaloneValue(size int) []byte { return binary.AppendUvarint(nil, uint64(size)) }

// standaloneSize is the inverse of standaloneValue. ok is false if the record must be read.
func standaloneSize(value []byte) (size int, ok bool) {
	n, length := binary.Uvarint(value)
	return int(n), length > 0
}

// removeStandalone does what remove would do after reading the record, whose key in the store is target.
func (t *transaction) removeStandalone(at int64, target []byte, size int) {
	t.batch.DeleteStored(target, size, 0)
	t.clearDue(at, target)
	t.count(State_COMPLETED, -1)
	t.changed = append(t.changed, splitName(target))
}
