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
}

func newReport(nodes []string) *report {
	return &report{nodes: nodes, second: counts{responses: map[string]int{}}, total: counts{responses: map[string]int{}}}
}

func (r *report) add(responded []string, took time.Duration, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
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
		r.mu.Lock()
		r.printLine(fmt.Sprintf("%.0fs", time.Since(began).Seconds()), r.second)
		r.second = counts{responses: map[string]int{}}
		r.mu.Unlock()
	}
}

func (r *report) printLine(period string, c counts) {
	sum := 0
	for _, n := range c.responses {
		sum += n
	}
	line := fmt.Sprintf("%5s %8d", period, c.keys)
	for _, node := range r.nodes {
		line += fmt.Sprintf("%5.0f%%", 100*float64(c.responses[address(node)])/float64(max(sum, 1)))
	}
	fmt.Printf("%s %6d ms %7d %9d\n", line, c.slowest.Milliseconds(), c.failed, c.differed)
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
