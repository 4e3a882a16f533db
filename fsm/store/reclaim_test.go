//go:build !wasip1

package store

import (
	"crypto/rand"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestReclaimFreesTheSpaceOfDeletedKeys(t *testing.T) {
	const keys, valueBytes = 200, 8 << 10
	for name, c := range map[string]struct {
		deleted  func(i int) bool
		minShare float64
		freed    int // keys
	}{
		"all keys":                    {func(int) bool { return true }, 1.0 / 8, 200},
		"half of each generation":     {func(i int) bool { return i%2 == 0 }, 1.0 / 8, 100},
		"too few to be worth it":      {func(i int) bool { return i%10 == 0 }, 1.0 / 8, 0},
		"few, but any share is taken": {func(i int) bool { return i%10 == 0 }, 0, 20},
	} {
		t.Run(name, func(t *testing.T) {
			p := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 80})
			key := func(i int) string { return fmt.Sprintf("r%03d", i) }
			values := make([]byte, keys*valueBytes)
			rand.Read(values)
			value := func(i int) []byte { return values[i*valueBytes:][:valueBytes] }
			for i := range keys {
				fill(t, p, key(i), string(value(i)))
			}
			check(t, p.Sync())
			live := func() int64 { return int64(p.db.Metrics().Table.Local.LiveSize) } // Size counts files until they are deleted
			before := live()
			b := p.Batch()
			for i := range keys {
				if c.deleted(i) {
					b.Delete([]byte(key(i)))
				}
			}
			check(t, b.Commit())
			check(t, p.Reclaim(t.Context(), 0, c.minShare))
			if freed := int((before - live()) / valueBytes); freed < c.freed-5 || freed > c.freed+5 {
				t.Errorf("the space of %d keys was freed, want %d", freed, c.freed)
			}
			for i := range keys {
				if c.deleted(i) {
					wantValue(t, p, key(i), nil)
				} else {
					wantValue(t, p, key(i), value(i))
				}
			}
		})
	}
}

func TestASweptTableDoesNotGrow(t *testing.T) {
	const keysPerFlush = 500
	p := openPebble(t, "db", PebbleOptions{FS: vfs.NewMem()})
	var keys [][]byte
	live := func() uint64 { return p.db.Metrics().Table.Local.LiveSize }
	var oneFlush uint64
	for flush := range 60 {
		b := p.Batch()
		for _, key := range keys {
			b.Delete(key)
		}
		keys = nil
		for range keysPerFlush {
			keys = append(keys, fmt.Appendf(nil, "d%03d%s", flush, rand.Text()))
			b.Set(keys[len(keys)-1], nil)
		}
		b.Set([]byte("m"), []byte{byte(flush)}) // as with each log entry
		check(t, b.Commit())
		check(t, p.Sync())
		check(t, p.DropSwept(t.Context()))
		if flush == 0 {
			oneFlush = live()
		} else if live() > 3*minSweptFiles*oneFlush {
			t.Fatalf("after %d flushes the store has %d bytes, and its keys %d", flush, live(), oneFlush)
		}
	}
}
