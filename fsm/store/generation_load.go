//go:build !wasip1

package store

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// loading builds the index in memory (see generations) after a store was opened. For each generation it
// reads the index file (see indexing) or, without a usable one, the keys.
//
// Without the whole index, a stored key could be taken for a new one, and its request would run
// again. So reads of keys in generations wait, and so do all writes.
type loading struct {
	start       func()        // does not wait; only the first call has an effect
	done        chan struct{} // closed at the end, when err is set
	err         error
	stop        atomic.Bool  // set by Close
	read, total atomic.Int64 // how many generations have been read, and how many there are
}

// errStopped is the error for callers that are waiting when the store is closed.
var errStopped = errors.New("the store is closed")

// maxLoading is how many generations are read at the same time.
const maxLoading = 8

// startLoading starts to load the store. A read-only store is not loaded until somebody waits for
// it, as Walk does not need the index.
func (p *Pebble) startLoading() {
	l := &p.loading
	l.done = make(chan struct{})
	l.start = sync.OnceFunc(func() {
		go func() {
			defer close(l.done)
			if err := p.load(); err != nil {
				l.err = storeError("load store", err)
				if !l.stop.Load() {
					p.events.fatal(l.err)
				}
			}
		}()
	})
	if !p.readOnly {
		l.start()
	}
}

// wait returns when the index is complete, or loading has failed.
func (l *loading) wait() error {
	select {
	case <-l.done:
	default:
		l.start()
		<-l.done
	}
	return l.err
}

// Loaded returns a channel that is closed when the store has loaded, or has failed to. Until then
// reads and writes wait.
func (p *Pebble) Loaded() <-chan struct{} { return p.loading.done }

// Loading returns how many generations have been read since the store was opened, and how many
// there are. Those that release 0.1.0 moved out of Pebble, to row files, count twice: they are
// imported first.
func (p *Pebble) Loading() (read, all int) {
	return int(p.loading.read.Load()), int(p.loading.total.Load())
}

// load imports what release 0.1.0 has left, finds all generations, and adds their keys to the index.
func (p *Pebble) load() error {
	if p.loading.stop.Load() { // as when a read-only store is closed before its first read
		return errStopped
	}
	// This version stores the tables 'o' to 'u' inside generations, under 'z'. So this range must be empty.
	for stray, err := range scanRange(p.db, []byte{firstInGeneration}, []byte{tableIndex}) {
		return cmp.Or(err, anotherVersion(stray.Key))
	}
	if err := p.importRowFiles(); err != nil {
		return err
	}
	if err := p.findGenerations(); err != nil {
		return err
	}
	sweptUntil, err := readSweptUntil(p.db)
	if err != nil {
		return err
	}
	p.sweptUntil.Store(sweptUntil)
	all := p.generations.all
	p.loading.total.Add(int64(len(all)))
	failed := make([]error, len(all))
	// Each goroutine borrows a filler, which collects hashes and adds them to the index in bulk.
	fillers := make(chan *hashFiller, min(runtime.GOMAXPROCS(0), maxLoading))
	for range cap(fillers) {
		fillers <- &hashFiller{index: &p.generations.index}
	}
	forEach(all, cap(fillers), func(i int, g *generation) {
		filler := <-fillers
		failed[i] = p.loadGeneration(g, filler)
		fillers <- filler
		p.loading.read.Add(1)
	})
	for range cap(fillers) {
		(<-fillers).flush()
	}
	if err := cmp.Or(failed...); err != nil {
		return err
	}
	for _, g := range slices.Clone(all[:len(all)-1]) { // all but the current one
		if g.keys == 0 { // only its entries in tableIndex are left: the process ended before it deleted them
			p.generations.dropLocked(g)
		}
	}
	p.generations.addedKeys, p.generations.addedBytes = p.generations.current().keys, p.generations.current().size
	return nil
}

func anotherVersion(key []byte) error {
	return fmt.Errorf("it was written by another version: there is a key in table %q", key[:min(1, len(key))])
}

// findGenerations fills p.generations.all with those that have keys or are tracked. New keys go into
// the last one, the current one. If that is tracked, its file would lack them, so an empty one is added.
func (p *Pebble) findGenerations() error {
	withKeys, err := p.generationsIn(tableGeneration, prefixSize+1)
	if err != nil {
		return err
	}
	tracked, err := p.generationsIn(tableIndex, prefixSize)
	if err != nil {
		return err
	}
	numbers := slices.Concat(withKeys, tracked)
	slices.Sort(numbers)
	next, s := uint32(1), &p.generations
	for _, number := range slices.Compact(numbers) {
		s.startLocked(number) // appends it, so current() returns it
		_, s.current().tracked = slices.BinarySearch(tracked, number)
		next = number + 1
	}
	if len(s.all) == 0 || s.current().tracked {
		s.startLocked(next)
	}
	return nil
}

// generationsIn returns the numbers of the generations in a table, ascending. No key of the table
// may have fewer bytes than shortest.
func (p *Pebble) generationsIn(table byte, shortest int) (numbers []uint32, err error) {
	o := &pebble.IterOptions{LowerBound: []byte{table}}
	if table != tableGeneration { // that is the last table: scan on, to find damaged keys after it
		o.UpperBound = []byte{table + 1}
	}
	it, err := p.db.NewIter(o)
	if err != nil {
		return nil, err
	}
	defer it.Close()
	for ok := it.First(); ok; {
		number := generationNumber(it.Key())
		if len(it.Key()) < shortest || number == math.MaxUint32 {
			return nil, Corrupt(it.Key(), "it is too short, or its generation has an impossible number")
		}
		numbers = append(numbers, number)
		ok = it.SeekGE(generationPrefix(table, number+1))
	}
	return numbers, it.Error()
}

func (p *Pebble) loadGeneration(g *generation, filler *hashFiller) error {
	if p.loading.stop.Load() {
		return errStopped
	}
	if g.tracked { // it may have an index file
		err := p.loadIndexFile(g, filler)
		if err == nil {
			return nil
		}
		p.warnOfIndexFile(g, err)
	}
	from, to := g.bounds()
	it, err := p.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return err
	}
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		if p.loading.stop.Load() {
			return errStopped
		}
		value, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		if IsSwept(value, p.sweptUntil.Load()) {
			g.swept++
			continue
		}
		key := it.Key()[prefixSize:]
		filler.add(p.generations.hash(key), g.tag())
		g.keys++
		g.size += len(key) + len(value)
	}
	return it.Error()
}

func forEach(all []*generation, atOnce int, do func(i int, g *generation)) {
	var running sync.WaitGroup
	free := make(chan struct{}, atOnce)
	for i, g := range all {
		free <- struct{}{}
		running.Go(func() {
			do(i, g)
			<-free
		})
	}
	running.Wait()
}
