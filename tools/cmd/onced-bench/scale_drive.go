package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/tools/internal/rawhttp"
)

// driver puts load on a cluster for the commands scale and large. It checks each replay against its
// ledger, a table in memory with a digest of the first answer to every key (scale_ledger.go). That is not
// the ledger of a service in docs/ledger.md. Each connection has a ledgerClient, and all share the table.
type driver struct {
	bench       *bench // makes the connections and requests
	ledger      *ledger
	workerCount atomic.Uint64 // worker n numbers its operations from n<<32, so no two share a number
}

// newDriver returns a driver for keys whose answers have answerBytes bytes. An answer is an id and the
// data of the request, in JSON. So each request gets as much data as the id and the JSON leave room for.
func newDriver(answerBytes int, timeout time.Duration) *driver {
	value := answerBytes - len(`{"id":"00000000-0000-0000-0000-000000000000","data":}`)
	return &driver{
		bench:  &bench{options: loadOptions{Timeout: timeout}, generator: newGenerator(rand.Uint64(), byteRange{value, value})},
		ledger: new(ledger),
	}
}

func (d *driver) newLedgerClient(c *rawhttp.Conn) *ledgerClient {
	return &ledgerClient{operator: d.bench.newOperator(c), ledger: d.ledger, random: rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))}
}

// flow is one kind of load. With rate 0, each operation begins when the last on its connection has
// ended (a closed loop). Otherwise rate operations begin each second (an open loop).
type flow struct {
	connections int
	rate        int64
	operation   func(*ledgerClient) operation // chooses what each connection does
}

// Values for flow.operation.
var (
	creatingNew     = func(k *ledgerClient) operation { return k.create }
	replayingAny    = func(k *ledgerClient) operation { return k.replay }
	replayingNewest = func(k *ledgerClient) operation { return k.replayNewest }
)

// run runs several flows at the same time. It returns a tally for each, which covers
// duration after the warm-up.
func (d *driver) run(ctx context.Context, warmup, duration time.Duration, flows ...flow) []*tally {
	begin := time.Now()
	var tallies []*tally
	var running sync.WaitGroup
	for _, f := range flows {
		t := newTally(begin.Add(warmup), begin.Add(warmup+duration))
		tallies = append(tallies, t)
		running.Go(func() { d.runFlow(ctx, begin, f, t) })
	}
	running.Wait()
	return tallies
}

// runFlow runs a worker on each connection of f, from begin until the window of t closes.
func (d *driver) runFlow(ctx context.Context, begin time.Time, f flow, t *tally) {
	plan := &sharedSchedule{schedule: schedule{from: begin, to: t.to, rate: f.rate}}
	conns := d.bench.newConns(f.connections)
	defer context.AfterFunc(ctx, func() { abortAll(conns) })()
	var workers sync.WaitGroup
	for _, c := range conns {
		w := &worker{operate: f.operation(d.newLedgerClient(c)), tally: t, number: d.workerCount.Add(1) << 32}
		workers.Go(func() {
			defer c.HangUp()
			w.run(ctx, plan)
		})
	}
	workers.Wait()
	if f.rate > 0 {
		t.addUnstarted(unsent, plan.total()-plan.begun.Load()) // due, but no connection was free
	}
}

// fill creates keys until the ledger has that many. It reports progress and returns the
// rate in keys per second, or 0 if there was nothing to do.
func (d *driver) fill(ctx context.Context, keys uint64, connections int, progress io.Writer) (float64, error) {
	const reportEvery = 15 * time.Second
	existing, startedAt := d.ledger.next.Load(), time.Now()
	if existing >= keys {
		return 0, nil
	}
	var left atomic.Int64
	left.Store(int64(keys - existing))
	ticker := time.NewTicker(reportEvery)
	defer ticker.Stop()
	err := d.onEachConnection(ctx, connections, func(ctx context.Context, k *ledgerClient) (more bool, err error) {
		if left.Add(-1) < 0 {
			return false, nil
		}
		select {
		case <-ticker.C:
			fmt.Fprintf(progress, "%s of %s keys\n", withCommas(float64(d.ledger.next.Load())), withCommas(float64(keys)))
		default:
		}
		return true, k.createNextWithRetry(ctx)
	})
	return float64(keys-existing) / time.Since(startedAt).Seconds(), err
}

// onEachConnection opens connections, and calls step in a loop on each. A loop ends when step returns
// false. The first error aborts all connections, and is returned.
func (d *driver) onEachConnection(ctx context.Context, connections int, step func(context.Context, *ledgerClient) (bool, error)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	conns := d.bench.newConns(connections)
	defer context.AfterFunc(ctx, func() { abortAll(conns) })()
	var workers sync.WaitGroup
	for _, c := range conns {
		k := d.newLedgerClient(c)
		workers.Go(func() {
			defer c.HangUp()
			for {
				more, err := step(ctx, k)
				if err != nil {
					cancel(err)
				}
				if !more || err != nil {
					return
				}
			}
		})
	}
	workers.Wait()
	return context.Cause(ctx)
}
