package fsm

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/onced/onced/fsm/store"
)

// benchBatch is how many commands a log entry packs under load.
const benchBatch = 256

func BenchmarkClaimComplete(b *testing.B) {
	benchmark(b, func(b *testing.B, r *rig) {
		body := fmt.Sprintf("%0500d", 1)
		done := response(200, body)
		c := costsOf(b)
		for i := uint64(1); b.Loop(); i += benchBatch {
			claims, completes := make([]*Command, benchBatch), make([]*Command, benchBatch)
			c.pause()
			for j := range claims {
				k := fmt.Sprint("key-", i+uint64(j))
				claims[j] = claim("", key(k), numbered(i+uint64(j)))
				completes[j] = command(Kind_COMPLETE, "", []change{key(k), numbered(i + uint64(j)), fenced(i + uint64(j))})
				completes[j].Response = done
			}
			entries := []LogEntry{
				{Index: r.index + 1, Term: 1, Data: entry(b, start, claims...)},
				{Index: r.index + 2, Term: 1, Data: entry(b, start, completes...)},
			}
			r.index += 2
			c.resume()
			for n := range entries {
				applied, err := r.Apply(entries[n : n+1])
				if err != nil {
					b.Fatal(err)
				}
				if o := applied.Outcomes[0][0]; o.Code != Code_GRANTED && o.Code != Code_OK {
					b.Fatal(brief(o))
				}
			}
		}
		c.report(2 * benchBatch)
	})
}

func BenchmarkCreate(b *testing.B) {
	benchmark(b, func(b *testing.B, r *rig) {
		done := response(201, fmt.Sprintf("%0500d", 1))
		c := costsOf(b)
		for i := 0; b.Loop(); i += benchBatch {
			c.pause()
			creates := make([]*Command, benchBatch)
			for j := range creates {
				id := fmt.Sprint("id-", i+j)
				creates[j] = create("", id, key(id), numbered(uint64(i+j)), unique("email", id))
				creates[j].Response = done
			}
			r.index++
			entries := []LogEntry{{Index: r.index, Term: 1, Data: entry(b, start, creates...)}}
			c.resume()
			applied, err := r.Apply(entries)
			if err != nil {
				b.Fatal(err)
			}
			if o := applied.Outcomes[0][0]; o.Code != Code_CREATED || o.Record.Response.Status != 201 {
				b.Fatal(brief(o))
			}
		}
		c.report(benchBatch)
	})
}

func benchCreates() []*Command {
	creates := make([]*Command, benchBatch)
	for i := range creates {
		creates[i] = create("", fmt.Sprint(i), key(fmt.Sprint(i)), numbered(uint64(i)))
		creates[i].Response = response(201, fmt.Sprintf("%0500d", 1))
	}
	return creates
}

// BenchmarkExpire removes expired records, as many in an entry as expire between two sweeps of a
// busy cluster.
func BenchmarkExpire(b *testing.B) {
	benchmark(b, func(b *testing.B, r *rig) {
		const keys, swept = 10_000, 25
		c := costsOf(b)
		for n := uint64(0); b.Loop(); n++ {
			if n%(keys/swept) == 0 { // all are gone
				c.pause()
				r.fill(n*swept, keys)
				c.resume()
			}
			if o := r.do(expire(swept)); o.Count != swept {
				b.Fatalf("%d records were swept", o.Count)
			}
		}
		c.report(swept)
	})
}

// fill completes so many keys, and lets them expire.
func (r *rig) fill(from uint64, keys int) {
	r.Helper()
	const batch = 100
	for done := 0; done < keys; done += batch {
		var claims, completes []*Command
		for i := range batch {
			n := from + uint64(done+i)
			claims = append(claims, claim("", key(fmt.Sprint(n)), numbered(2*n)))
			completes = append(completes, command(Kind_COMPLETE, "", []change{key(fmt.Sprint(n)), numbered(2*n + 1), fenced(r.Meta().Fence + uint64(i) + 1)}))
			completes[i].Response = response(200, fmt.Sprintf("%0300d", n))
		}
		r.apply(claims...)
		r.apply(completes...)
	}
	r.now += 20_000
}

func BenchmarkEncode(b *testing.B) {
	creates := benchCreates()
	c := costsOf(b)
	for b.Loop() {
		EncodeEntry(start, encodeAll(b, creates))
	}
	c.report(benchBatch)
}

func BenchmarkDecode(b *testing.B) {
	data := entry(b, start, benchCreates()...)
	of := costsOf(b)
	for b.Loop() {
		_, commands, err := decodeEntry(data)
		if err != nil {
			b.Fatal(err)
		}
		for _, c := range commands {
			if _, err := CheckCommand(c); err != nil {
				b.Fatal(err)
			}
		}
	}
	of.report(benchBatch)
}

func BenchmarkLookup(b *testing.B) {
	benchmark(b, func(b *testing.B, r *rig) {
		const keys = 10_000
		for i := range keys {
			r.do(create(fmt.Sprint(i), fmt.Sprint(i), key(fmt.Sprint(i))))
		}
		for i := 0; b.Loop(); i++ {
			if rec, err := r.Lookup("ns", fmt.Sprint(i%keys)); err != nil || rec == nil {
				b.Fatal(rec, err)
			}
		}
	})
}

// BenchmarkListOfARareState lists the keys in a state that none of 20,000 completed keys has.
func BenchmarkListOfARareState(b *testing.B) {
	benchmark(b, func(b *testing.B, r *rig) {
		for i := range 20_000 {
			r.do(create(fmt.Sprint(i), fmt.Sprint(i), key(fmt.Sprint(i))))
		}
		r.do(claim("elsewhere", namespace("other"))) // so that the counters do not rule out a claim
		for _, state := range []State{State_CLAIMED, State_CANCELLED} {
			b.Run(state.String(), func(b *testing.B) {
				for b.Loop() {
					if listed, _, err := r.List("ns", ListQuery{State: state, Limit: 100}); err != nil || len(listed) > 0 {
						b.Fatal(listed, err)
					}
				}
			})
		}
	})
}

// benchmark runs bench on a machine over each store. In "generations" nearly all keys are in old
// generations.
func benchmark(b *testing.B, bench func(*testing.B, *rig)) {
	for name, options := range map[string]store.PebbleOptions{
		"mem": {}, "pebble": {}, "generations": {GenerationKeys: 1 << 10},
	} {
		b.Run(name, func(b *testing.B) {
			r := &rig{TB: b, store: store.NewMem(), now: start}
			if name != "mem" {
				p, err := store.OpenPebble(b.TempDir(), options)
				if err != nil {
					b.Fatal(err)
				}
				b.Cleanup(func() {
					if err := p.Close(); err != nil {
						b.Error(err)
					}
				})
				r.store = p
			}
			r.reopen()
			r.do(bindCommand())
			b.ReportAllocs()
			bench(b, r)
		})
	}
}

// numbered gives a command the nth request id.
func numbered(n uint64) change {
	return func(c *Command) { c.RequestId = binary.BigEndian.AppendUint64(make([]byte, 8, 16), n) }
}

// costs measures what a command costs if an iteration has several. It measures between resume and
// pause.
type costs struct {
	*testing.B
	allocations, from uint64
}

func costsOf(b *testing.B) *costs { return &costs{B: b, from: mallocs()} }

func mallocs() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.Mallocs
}

func (c *costs) pause() {
	c.StopTimer()
	c.allocations += mallocs() - c.from
}

func (c *costs) resume() {
	c.from = mallocs()
	c.StartTimer()
}

// report reports time and allocations of one command, if an iteration has n.
func (c *costs) report(n int) {
	commands := float64(c.N * n)
	c.ReportMetric(float64(c.allocations+mallocs()-c.from)/commands, "allocs/command")
	c.ReportMetric(float64(c.Elapsed().Nanoseconds())/commands, "ns/command")
}

// BenchmarkSteadyCreates stores 10,000 resources in each simulated second, and sweeps their keys after 15 s. Give it
// -benchtime 6000x, or nothing is swept or compacted.
func BenchmarkSteadyCreates(b *testing.B) {
	const perEntry = 100
	for _, namespaces := range []int{1, 10_000} {
		b.Run(fmt.Sprint(namespaces, " namespaces"), func(b *testing.B) {
			var written atomic.Int64
			p, err := store.OpenPebble(b.TempDir(), store.PebbleOptions{FS: countingFS{vfs.Default, &written}})
			if err != nil {
				b.Fatal(err)
			}
			defer p.Close()
			r := &rig{TB: b, store: p, now: start}
			r.reopen()
			r.apply(&Command{Kind: Kind_FEATURE_LEVEL, Level: FollowLevel}, bindCommand())
			random := rand.NewChaCha8([32]byte{})
			for n := 0; b.Loop(); r.now += 10 {
				commands := []*Command{expire(2 * perEntry)}
				for range perEntry {
					noise := make([]byte, 200)
					random.Read(noise)
					n++
					commands = append(commands, &Command{
						Kind: Kind_CREATE, Surface: Surface_SURFACE_CREATE, Namespace: fmt.Sprint("ns", n%namespaces), Key: hex.EncodeToString(noise[:16]),
						RequestId: noise[16:32], Fingerprint: noise[32:64], Ttl: 15_000, NotAfter: r.now + 10_000,
						Resource: NewResource(hex.AppendEncode(nil, noise)),
					})
				}
				if o := r.apply(commands...)[perEntry]; o.Code != Code_CREATED {
					b.Fatal(brief(o))
				}
				if n%600_000 == 0 && p.DropSwept(b.Context()) != nil { // as a node does once a minute
					b.Fatal("the swept keys stay")
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*perEntry), "ns/create")
			b.ReportMetric(float64(written.Load())/float64(b.N*perEntry), "written-B/create")
			b.ReportMetric(float64(p.Size())/float64(b.N*perEntry), "stored-B/create")
		})
	}
}

// countingFS counts the bytes that are written to new files.
type countingFS struct {
	vfs.FS
	written *atomic.Int64
}

type countingFile struct {
	vfs.File
	written *atomic.Int64
}

func (fs countingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	return countingFile{f, fs.written}, err
}

func (f countingFile) Write(b []byte) (int, error) {
	f.written.Add(int64(len(b)))
	return f.File.Write(b)
}
