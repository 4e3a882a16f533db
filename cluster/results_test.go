package cluster

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft-wal/fs"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

// jobs runs jobs on three nodes with slow disks, as the libraries do with their defaults.
type jobs struct {
	*testCluster
	syncs   atomic.Int64 // how long one takes
	calls   atomic.Int64
	running sync.WaitGroup
}

func startJobs(t *testing.T, syncs time.Duration) *jobs {
	j := &jobs{}
	j.testCluster = startCluster(t, 3, func(cfg *Config) {
		withLatency(cfg)
		cfg.RequestTimeout, cfg.logOptions.FS = 10*time.Second, slowSyncs{fs.New(), &j.syncs}
	})
	j.syncs.Store(int64(syncs))
	t.Cleanup(func() {
		j.running.Wait()
		j.syncs.Store(0)
		time.Sleep(2 * syncs) // a node that stops during a sync waits for a mutex, which halts virtual time
	})
	return j
}

// call tries one node after another for so long, and returns the outcome or nil. A node goes on with a try that was given up.
func (j *jobs) call(patience time.Duration, c *fsm.Command) *fsm.Outcome {
	for node, end := j.calls.Add(1), time.Now().Add(patience); time.Now().Before(end); node++ {
		done, try := make(chan *fsm.Outcome, 1), &fsm.Command{Kind: c.Kind, Namespace: "default", Key: c.Key, Fence: c.Fence, Response: c.Response}
		j.running.Go(func() {
			var o *fsm.Outcome
			if n := j.nodes[node%3]; c.Kind == fsm.Kind_CLAIM {
				o, _ = n.Begin(context.Background(), claimOf(c.Key, "attempt", 30*time.Second, fsm.OnLapse_BLOCK), 0)
			} else {
				o, _ = n.Propose(context.Background(), try)
			}
			done <- o
		})
		select {
		case o := <-done:
			if o != nil {
				return o
			}
			time.Sleep(time.Second)
		case <-time.After(5 * time.Second):
		}
	}
	return nil
}

// run claims a key, and completes it at once. It reports whether the work ran, and whether its result was confirmed in time.
func (j *jobs) run(key string, result *fsm.Response, patience time.Duration) (ran, confirmed bool) {
	grant := j.call(patience, &fsm.Command{Kind: fsm.Kind_CLAIM, Key: key})
	if grant.GetCode() != fsm.Code_GRANTED {
		return false, false
	}
	o := j.call(patience, &fsm.Command{Kind: fsm.Kind_COMPLETE, Key: key, Fence: grant.Record.Fence, Response: result})
	return true, o.GetCode() == fsm.Code_OK
}

func randomResult(size int) *fsm.Response {
	body := make([]byte, size)
	rand.Read(body)
	return fsm.NewResponse(200, nil, body)
}

// Each result takes an entry, so the burst needs 40 s. Most completions are sent several times meanwhile.
func TestABurstOfLargeResultsIsWrittenOnceAndStopsNothingElse(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const results = 40
		j := startJobs(t, time.Second)
		fence := j.call(time.Minute, &fsm.Command{Kind: fsm.Kind_CLAIM, Key: "long"}).GetRecord().GetFence()
		large, began := randomResult(300_000), time.Now()
		var burst sync.WaitGroup
		for n := range results {
			burst.Go(func() {
				if _, confirmed := j.run(fmt.Sprint("report-", n), large, 2*time.Minute); !confirmed || time.Since(began) > 50*time.Second {
					t.Errorf("result %d is confirmed: %v, after %v", n, confirmed, time.Since(began))
				}
			})
		}
		for n := range results {
			time.Sleep(time.Second)
			burst.Go(func() {
				if _, confirmed := j.run(fmt.Sprint("order-", n), randomResult(10), 10*time.Second); !confirmed {
					t.Errorf("the small job of second %d failed", n)
				}
				if o := j.call(5*time.Second, &fsm.Command{Kind: fsm.Kind_RENEW, Key: "long", Fence: fence}); o.GetCode() != fsm.Code_OK {
					t.Errorf("the renewal after second %d: %v", n, o.GetCode())
				}
			})
		}
		burst.Wait()
	})
}

// The log stores 16 of these results a second, and jobs arrive three times as fast. The excess must be refused before it runs.
func TestNoMoreJobsStartThanTheLogCanStoreResultsOf(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		j, result := startJobs(t, 500*time.Millisecond), randomResult(60_000)
		var callers sync.WaitGroup
		var stored, unknown atomic.Int64
		for n := range 48 * 30 {
			time.Sleep(time.Second / 48)
			callers.Go(func() {
				if ran, confirmed := j.run(fmt.Sprint("report-", n), result, 30*time.Second); confirmed {
					stored.Add(1)
				} else if ran {
					unknown.Add(1)
				}
			})
		}
		callers.Wait()
		if stored.Load() < 16*30*3/4 || unknown.Load() > 0 {
			t.Errorf("%d results were stored, and %d jobs ran without a confirmed result", stored.Load(), unknown.Load())
		}
	})
}

func TestARepeatOfALargeCompletionGetsTheOutcomeThatTheLogWouldGive(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		fence := c.begin(0, claimOf("k", "", time.Minute, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence
		result := randomResult(2 * largeCompletion)
		completion := func(fence uint64, result *fsm.Response) *fsm.Command {
			return &fsm.Command{Kind: fsm.Kind_COMPLETE, Namespace: "default", Key: "k", Fence: fence, Response: result}
		}
		c.propose(0, completion(fence, result), fsm.Code_OK)
		c.agree()
		for node := range c.nodes {
			if o := c.propose(node, completion(fence, result), fsm.Code_OK); o.Record.GetResponse().GetSize() != result.Size {
				t.Errorf("the record of a repeat: %v", o.Record.GetState())
			}
			c.propose(node, completion(fence+1, result), fsm.Code_STALE_FENCE)
			c.propose(node, completion(fence, randomResult(2*largeCompletion)), fsm.Code_STALE_FENCE)
		}
	})
}
