package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"
)

// counts is what happened in some period.
type counts struct {
	keys, failed, differed int
	responses              map[string]int // by node
	slowest                time.Duration  // of one order, with all its calls and retries
}

// report counts the orders of all clients, and prints the result.
type report struct {
	nodes []string

	mu            sync.Mutex
	second, total counts
	firstErr      error
	inFlight      map[int]time.Time // by client: when its current order began
}

func newReport(nodes []string) *report {
	return &report{nodes: nodes, inFlight: map[int]time.Time{}, second: counts{responses: map[string]int{}}, total: counts{responses: map[string]int{}}}
}

// begin notes that a client begins an order.
func (r *report) begin(client int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inFlight[client] = time.Now()
}

// end counts the order that a client has begun.
func (r *report) end(client int, responded []string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	took := time.Since(r.inFlight[client])
	delete(r.inFlight, client)
	r.firstErr = cmp.Or(r.firstErr, err)
	for _, c := range []*counts{&r.second, &r.total} {
		c.keys++
		c.slowest = max(c.slowest, took)
		for _, node := range responded {
			c.responses[address(node)]++
		}
		if errors.Is(err, errDiffers) {
			c.differed++
		} else if err != nil {
			c.failed++
		}
	}
}

// address returns the host:port of a node's URL.
func address(node string) string { return node[strings.LastIndex(node, "/")+1:] }

// printEachSecond prints a table with a line for each second, until ctx ends.
func (r *report) printEachSecond(ctx context.Context) {
	fmt.Print(" TIME     KEYS")
	for i := range r.nodes {
		fmt.Printf("%6s", fmt.Sprint("n", i+1))
	}
	fmt.Println("   SLOWEST  FAILED  DIFFERED")
	began, tick := time.Now(), time.Tick(time.Second)
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		r.printLine(fmt.Sprintf("%.0fs", time.Since(began).Seconds()), r.endSecond())
	}
}

// endSecond returns the counts since its last call. An order that still waits counts for slowest:
// without a quorum no order ends, and the lines show 1000 ms, 2000 ms and so on.
func (r *report) endSecond() counts {
	r.mu.Lock()
	defer r.mu.Unlock()
	ended := r.second
	r.second = counts{responses: map[string]int{}}
	for _, began := range r.inFlight {
		ended.slowest = max(ended.slowest, time.Since(began))
	}
	return ended
}

func (r *report) printLine(period string, c counts) {
	sum := 0
	for _, n := range c.responses {
		sum += n
	}
	var line strings.Builder
	fmt.Fprintf(&line, "%5s %8d", period, c.keys)
	for _, node := range r.nodes {
		fmt.Fprintf(&line, "%5.0f%%", 100*float64(c.responses[address(node)])/float64(max(sum, 1)))
	}
	fmt.Printf("%s %6d ms %7d %9d\n", line.String(), c.slowest.Milliseconds(), c.failed, c.differed)
}

// verdict prints the totals, and returns an error unless all went well. Call it after the clients have ended.
func (r *report) verdict() error {
	r.printLine("total", r.total)
	if r.firstErr != nil {
		fmt.Printf("FAIL: of %d keys, %d failed and %d got differing responses.\n", r.total.keys, r.total.failed, r.total.differed)
		return fmt.Errorf("the first error: %w", r.firstErr)
	}
	fmt.Printf("OK: %d keys, each sent twice. No failure, and no differing response.\n", r.total.keys)
	return nil
}
