// This file measures one cell of the table of results. Each connection has a worker, which runs one
// operation after the other and counts them in a tally that all workers share.

package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/onced/onced/tools/internal/rawhttp"
)

// pauseAfterError is the delay before the next operation after an error, so that
// connections to a dead node do not spin.
const pauseAfterError = 20 * time.Millisecond

// cell is one cell of the table of results: one kind of work at one number of connections.
type cell struct {
	Work        string `json:"work"`
	Connections int    `json:"connections"`
	Rate        int64  `json:"rate,omitempty"` // operations that are due each second; 0 means as many as possible

	Seconds    float64 `json:"seconds"`    // of the measurement, without the warm-up
	Operations int64   `json:"operations"` // successes in that time
	PerSecond  float64 `json:"operations_per_second"`
	Mean       float64 `json:"mean_ms"`
	P50        float64 `json:"p50_ms"`
	P99        float64 `json:"p99_ms"`
	P999       float64 `json:"p999_ms"`
	Max        float64 `json:"max_ms"`

	// Failures counts failed operations by status or kind of error, including those of
	// the warm-up.
	Failures     map[string]int64 `json:"failures"`
	FirstFailure string           `json:"first_failure,omitempty"`

	// CPU seconds per 1,000 operations; null if not measured.
	ClientCPU *float64 `json:"client_cpu_seconds_per_1000"`
	ServerCPU *float64 `json:"server_cpu_seconds_per_1000"`
	// OtherBusy is the share of the machine's CPU time that neither the client nor the
	// servers used, in percent; null if not measured.
	OtherBusy *float64 `json:"other_busy_percent"`
	// Disk is what any process wrote to the disk of the servers, for one operation, in kB; null if not measured.
	Disk *float64 `json:"disk_kb_per_operation"`
}

// runCell measures one kind of work at one number of connections.
// cellNumber must be at least 1, and differ for each cell of a run.
func (b *bench) runCell(ctx context.Context, cellNumber int, work string, connections int) (cell, error) {
	counts, spent, err := b.drive(ctx, cellNumber, work, connections)
	if err != nil {
		return cell{}, err
	}
	return b.report(work, connections, counts, spent), nil
}

// drive runs the load of a cell. It returns the results, and the CPU time that was spent on them.
func (b *bench) drive(ctx context.Context, cellNumber int, work string, connections int) (*tally, usage, error) {
	begin := time.Now()
	warmedUp := begin.Add(b.options.Warmup)
	counts := newTally(warmedUp, warmedUp.Add(b.options.Duration))
	plan := &sharedSchedule{from: begin, to: counts.to, rate: b.options.Rate}

	conns := b.newConns(connections)
	defer context.AfterFunc(ctx, func() { abortAll(conns) })()
	var workers sync.WaitGroup
	for i, c := range conns {
		o := b.newOperator(c)
		w := &worker{operate: o.operation(work), tally: counts, number: firstKeyNumber(cellNumber, i)}
		workers.Go(func() {
			defer c.HangUp()
			w.run(ctx, plan)
		})
	}
	spent, err := b.observe(ctx, counts.from, counts.to)
	workers.Wait()
	if err != nil {
		return nil, usage{}, err
	}
	if plan.rate > 0 {
		counts.addUnstarted(unsent, plan.total()-plan.begun.Load())
	}
	return counts, spent, nil
}

// firstKeyNumber returns where a connection's own range of 2^32 key numbers begins, so that every
// new key of a run is unique. The ranges of cell 0 are left to the keys for replays.
func firstKeyNumber(cellNumber, connection int) uint64 {
	return uint64(cellNumber)<<48 | uint64(connection)<<32
}

// report makes a cell from the tally, and from the CPU time that was spent meanwhile.
func (b *bench) report(work string, connections int, t *tally, spent usage) cell {
	seconds := t.to.Sub(t.from).Seconds()
	c := cell{
		Work:        work,
		Connections: connections,
		Rate:        b.options.Rate,
		Seconds:     seconds,
		Operations:  t.operations,
		PerSecond:   float64(t.operations) / seconds,
		Mean:        t.latency.Mean() / 1000,
		P50:         t.milliseconds(50),
		P99:         t.milliseconds(99),
		P999:        t.milliseconds(99.9),
		Max:         t.milliseconds(100),
		Failures:    t.failures,
		ClientCPU:   perThousand(spent.client, t.operations),
		ServerCPU:   perThousand(spent.servers, t.operations),
		OtherBusy:   spent.otherBusy(),
		Disk:        spent.kilobytesEach(t.operations),
	}
	if t.firstFailure != nil {
		c.FirstFailure = t.firstFailure.Error()
	}
	return c
}

// newConns returns n connections, spread evenly over the nodes.
func (b *bench) newConns(n int) []*rawhttp.Conn {
	conns := make([]*rawhttp.Conn, n)
	for i := range conns {
		conns[i] = rawhttp.New(b.addrs, i, b.options.Timeout)
		conns[i].File = b.file
	}
	return conns
}

func abortAll(conns []*rawhttp.Conn) {
	for _, c := range conns {
		c.Abort()
	}
}

// worker runs the operations of one connection.
type worker struct {
	operate operation // sends one request and checks its response
	tally   *tally
	number  uint64 // of the next operation; it decides the key
}

// run runs operations until the measurement is over: by the plan if that has a rate, and otherwise
// as fast as it can.
func (w *worker) run(ctx context.Context, plan *sharedSchedule) {
	if plan.rate > 0 {
		w.openLoop(ctx, plan)
	} else {
		w.closedLoop(ctx)
	}
}

// closedLoop starts each operation when the last has ended. It runs at least one, even if the
// measurement is already over.
func (w *worker) closedLoop(ctx context.Context) {
	for next := w.step(ctx, time.Now()); next.Before(w.tally.to) && ctx.Err() == nil; {
		next = w.step(ctx, next)
	}
}

// openLoop starts operations when they are due, or as soon as the connection is free.
// Latency counts from when they were due: if an operation is due at 20 ms, starts at 100
// ms and ends at 130 ms, its latency is 110 ms. So a stall counts for every operation
// that it delays, not only for the one that it meets.
func (w *worker) openLoop(ctx context.Context, plan *sharedSchedule) {
	total := plan.total()
	for {
		n := plan.taken.Add(1) - 1
		if n >= total {
			return
		}
		due := plan.due(n)
		if err := sleepUntil(ctx, due); err != nil || !time.Now().Before(w.tally.to) {
			return
		}
		plan.begun.Add(1)
		w.step(ctx, due)
	}
}

// step runs one operation, and measures its latency from begun. It returns when the next may start.
func (w *worker) step(ctx context.Context, begun time.Time) time.Time {
	result, detail := w.operate(ctx, w.number)
	w.number++
	ended := time.Now()
	w.tally.add(begun, ended, result, detail)
	switch result {
	case connectionError, timedOut, protocolError:
		_ = sleepUntil(ctx, ended.Add(pauseAfterError)) // when ctx ends, so does the loop
		return time.Now()
	}
	return ended
}

// sharedSchedule is the schedule of all connections of a cell. A free connection takes the next
// operation, waits until it is due, and begins it. Operations that never begin count as unsent.
type sharedSchedule struct {
	schedule
	taken atomic.Int64 // operations that a connection has taken
	begun atomic.Int64 // those of them that have begun
}

// sleepUntil waits until at. It returns an error if ctx ends first.
func sleepUntil(ctx context.Context, at time.Time) error {
	wait := time.Until(at)
	if wait <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// createReplayKeys creates the keys for replays and keeps the responses.
func (b *bench) createReplayKeys(ctx context.Context) error {
	const connections, attempts = 64, 20
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	conns := b.newConns(min(connections, b.options.Keys))
	defer context.AfterFunc(ctx, func() { abortAll(conns) })()
	b.recorded = make([][]byte, b.options.Keys)
	var next atomic.Int64
	var workers sync.WaitGroup
	for _, c := range conns {
		o := b.newOperator(c)
		workers.Go(func() {
			defer c.HangUp()
			for {
				number := next.Add(1) - 1
				if number >= int64(b.options.Keys) {
					return
				}
				if err := createWithRetry(ctx, uint64(number), attempts, o.record); err != nil {
					cancel(err)
					return
				}
			}
		})
	}
	workers.Wait()
	return context.Cause(ctx)
}

// createWithRetry creates one key. It repeats create until that succeeds, a response is wrong, or the
// attempts are used up.
func createWithRetry(ctx context.Context, number uint64, attempts int, create operation) error {
	const pause = 250 * time.Millisecond
	var detail error
	for range attempts {
		var result outcome
		if result, detail = create(ctx, number); result == done {
			return nil
		}
		if result == wrong {
			break
		}
		if err := sleepUntil(ctx, time.Now().Add(pause)); err != nil {
			return err
		}
	}
	return fmt.Errorf("create key %d: %w", number, detail)
}
