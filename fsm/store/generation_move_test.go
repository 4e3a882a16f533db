//go:build !wasip1

package store

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// One key in ten stays. Without moves all generations would stay too.
func TestKeysThatStayLeaveGenerationsThatHaveFew(t *testing.T) {
	const together, spare = 10, 3
	disk, model := vfs.NewMem(), map[string]string{}
	open := func(readOnly bool) *Pebble {
		p, err := OpenPebble("db", PebbleOptions{
			FS: disk, GenerationKeys: together, SpareGenerations: spare, ReadOnly: readOnly,
		})
		check(t, err)
		if !readOnly { // which loads when it is asked
			<-p.Loaded()
		}
		return p
	}
	p := open(false)
	set := func(b Batch, key, value string) {
		b.Set([]byte(key), []byte(value))
		model[key] = value
	}
	for i := range 1000 {
		b := p.Batch()
		set(b, fmt.Sprintf("r%03d", i), fmt.Sprint("v", i))
		if gone := i - 25; gone >= 0 && gone%10 != 0 {
			b.Delete(fmt.Appendf(nil, "r%03d", gone))
			delete(model, fmt.Sprintf("r%03d", gone))
		}
		set(b, "r000", fmt.Sprint("again", i)) // wherever it is
		check(t, b.Commit())
		if i%100 == 99 {
			check(t, p.Sync())
			check(t, p.Close())
			r := open(true)
			wantAll(t, r, model)
			check(t, r.Close())
			p = open(false)
		}
		// One may have just started, and one may be empty.
		if got, most := len(p.generations.all), spare+2*len(model)/together+2; got > most {
			t.Fatalf("after %d keys, of which %d stayed, there are %d generations, want at most %d", i, len(model), got, most)
		}
	}
	check(t, p.Close())
}

// If the count were too high, the generation would never be dropped, and no other one would be
// emptied.
func TestAGenerationThatHasFewerKeysThanCountedIsCorrupt(t *testing.T) {
	const together = 5
	p := openPebble(t, t.TempDir(), PebbleOptions{GenerationKeys: together, SpareGenerations: 1})
	b := p.Batch()
	for i := range 6 * together {
		fill(t, p, fmt.Sprintf("r%02d", i), "v")
		if i%together > 0 {
			b.Delete(fmt.Appendf(nil, "r%02d", i))
		}
	}
	check(t, b.Commit())
	for _, g := range p.generations.all {
		g.keys++
	}
	b = p.Batch()
	b.Set([]byte("rx"), []byte("v"))
	if err := b.Commit(); !errors.Is(err, ErrCorrupt) {
		t.Errorf("it says %v, want ErrCorrupt", err)
	}
}

// Readers look for keys that always exist. Meanwhile other keys are created and deleted, so that
// generations start and end. Some of those keys stay for long, so that keys move.
func TestReadersBesideGenerationsThatComeAndGo(t *testing.T) {
	p := openPebble(t, "db", PebbleOptions{
		FS: vfs.NewMem(), GenerationKeys: 4, MemTableBytes: 64 << 10, SpareGenerations: 2,
	})
	steady := map[string]string{}
	for i := range 10 {
		steady[fmt.Sprint("rs", i)] = "v"
	}
	for key, value := range maps.All(steady) {
		fill(t, p, key, value, "rx"+key, "passes")
	}
	var readers sync.WaitGroup
	stop := make(chan struct{})
	for range 2 {
		readers.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				wantValue(t, p, fmt.Sprint("rs", n%10), []byte("v"))
				if n%10 > 0 {
					continue
				}
				if got := scan(t, p, "rs", "rt"); len(got) != len(steady) {
					t.Errorf("a scan sees %q", got)
				}
			}
		})
	}
	const short, long = 7, 200
	for i := range 2500 {
		b := p.Batch()
		b.Set(fmt.Append(nil, "rm", i), []byte("v"))
		if (i-short)%8 != 0 {
			b.Delete(fmt.Append(nil, "rm", i-short))
		}
		if (i-long)%8 == 0 {
			b.Delete(fmt.Append(nil, "rm", i-long))
		}
		check(t, b.Commit())
	}
	close(stop)
	readers.Wait()
	const live = 20 + short + long/8
	if got := len(p.generations.all); got > 2+2*live/4+2 {
		t.Errorf("%d generations for %d keys", got, live)
	}
	if p.generations.moves < 100 {
		t.Errorf("keys moved %d times", p.generations.moves)
	}
}

// The key moves with each batch. So it has often left the generation that lookup named when it is
// read there.
func TestAKeyThatMovesAllTheTimeIsAlwaysFound(t *testing.T) {
	t.Parallel()
	p, err := OpenPebble("db", PebbleOptions{FS: vfs.NewMem(), GenerationKeys: 1, SpareGenerations: -10})
	check(t, err)
	defer func() { check(t, p.Close()) }()
	fill(t, p, "rs", "v", "rx0", "v", "rx1", "v", "rx2", "v")
	const moves = 4_000
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			for p.generations.movesSoFar() < moves && !t.Failed() {
				wantValue(t, p, "rs", []byte("v"))
			}
		})
	}
	for i := 0; p.generations.movesSoFar() < moves && !t.Failed(); i++ {
		if i > 4*moves {
			t.Errorf("%d batches moved it %d times", i, p.generations.movesSoFar())
		}
		b := p.Batch()
		for n := range 3 { // created and deleted alternately
			if key := fmt.Append(nil, "rx", n); i%2 == 0 {
				b.Delete(key)
			} else {
				b.Set(key, []byte("v"))
			}
		}
		check(t, b.Commit())
		if i%100 == 0 {
			check(t, p.Sync()) // otherwise dropped generations make reads slow
		}
	}
	readers.Wait()
}

func (s *generations) movesSoFar() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.moves
}

// A reader that finds nothing waits for a commit that moves keys, and looks again. It does not wait
// for other commits.
func TestWhoFindsNothingWaitsForKeysThatMove(t *testing.T) {
	p := openPebble(t, t.TempDir(), PebbleOptions{})
	fill(t, p, "r", "v")
	gone := []removedKey{{hash: 1, generation: p.generations.current()}}
	for _, test := range []struct {
		changes
		waits bool
	}{{changes{added: []uint64{1}}, false}, {changes{moved: []uint64{1}, removed: gone}, true}} {
		_, before := p.generations.lookup(nil, 1)
		check(t, p.generations.commit(test.changes, func() error {
			wantValue(t, p, "r", []byte("v"))
			free := p.generations.moving.TryRLock()
			if free {
				p.generations.moving.RUnlock()
			}
			if free == test.waits {
				t.Errorf("while %+v is committed, who finds nothing may look again at once: %v", test.changes, free)
			}
			_, during := p.generations.lookup(nil, 1)
			if (during != before) != test.waits {
				t.Errorf("while %+v is committed, who looks before can tell: %v", test.changes, during != before)
			}
			before = during
			return nil
		}))
		if p.generations.movedSince(before) != test.waits {
			t.Errorf("after %+v, who looks meanwhile can tell: %v", test.changes, !test.waits)
		}
	}
}

// Keys are written to again and again. So generations end with few keys, or lose them to later
// ones.
func TestGenerationsStayFewForWhatTheyHave(t *testing.T) {
	const spare, together = 3, 50
	for name, test := range map[string]struct {
		bytes, keys, batches, writes int
	}{
		"few new keys among many writes":  {500, 300, 6000, 1},
		"many keys written to in a batch": {1 << 20, 1000, 300, 200},
	} {
		t.Run(name, func(t *testing.T) {
			p := openPebble(t, "db", PebbleOptions{
				FS: vfs.NewMem(), GenerationKeys: together, GenerationBytes: test.bytes, SpareGenerations: spare,
			})
			rng := rand.New(rand.NewPCG(17, 18))
			model := map[string]string{}
			for n := range test.batches {
				newest := min(test.keys, 1+n*test.writes/10)
				b := p.Batch()
				for range test.writes {
					// The newest keys are written to most.
					key := fmt.Sprintf("r%04d", newest-1-min(newest-1, int(rng.ExpFloat64()*float64(test.writes))))
					value := fmt.Sprintf("%030d", rng.Int())
					b.Set([]byte(key), []byte(value))
					model[key] = value
				}
				check(t, b.Commit())
			}
			size := 0
			for key, value := range model {
				size += len(key) + len(value)
			}
			if got, most := len(p.generations.all), spare+2*(len(model)/together+2*size/test.bytes+1)+2; got > most {
				t.Errorf("%d keys are in %d generations, want at most %d", len(model), got, most)
			}
			wantAll(t, p, model)
		})
	}
}
