package cluster

import (
	"crypto/rand"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/fs"

	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/tests/virtual"
)

// expiredInLog counts the commands in the log of node i that were past their NotAfter when they were written.
func (c *testCluster) expiredInLog(i int) (count int) {
	c.t.Helper()
	node := c.nodes[i]
	for index := uint64(1); index <= node.raft.LastIndex(); index++ {
		var stored raft.Log
		if err := node.health.logs.GetLog(index, &stored); err != nil {
			c.t.Fatal(err)
		}
		if stored.Type != raft.LogCommand {
			continue
		}
		var entry fsm.Entry
		if err := entry.UnmarshalVT(stored.Data[store.HeaderSize:]); err != nil {
			c.t.Fatal(err)
		}
		for _, encoded := range entry.Commands {
			if command, err := fsm.CheckCommand(encoded); err != nil {
				c.t.Fatal(err)
			} else if entry.Time > command.NotAfter {
				count++
			}
		}
	}
	return count
}

// Each command fills an entry, and each entry takes a second. So most of the 30 are still queued after their 3 s.
func TestTheLeaderWritesNoCommandThatHasExpiredInItsQueue(t *testing.T) {
	t.Parallel()
	for _, voters := range []int{1, 2, 3, 4, 5} {
		virtual.Run(t, fmt.Sprint(voters, " voters"), func(t *testing.T) {
			var delay atomic.Int64
			c := startCluster(t, voters, func(cfg *Config) {
				withLatency(cfg)
				cfg.logOptions.FS = slowSyncs{fs.New(), &delay}
			})
			leader := c.leader()
			document := make([]byte, maxBatchBytes*3/4)
			rand.Read(document)
			delay.Store(int64(time.Second))
			defer delay.Store(0)
			var callers sync.WaitGroup
			for n := range 30 {
				callers.Go(func() {
					key := fmt.Sprint("order-", n)
					_, _ = c.nodes[n%voters].Propose(within(t, 3*time.Second), &fsm.Command{
						Kind: fsm.Kind_CREATE, Namespace: "default", Key: key, Surface: fsm.Surface_SURFACE_CREATE, Fingerprint: []byte("f"),
						Ttl: time.Hour.Milliseconds(), Resource: fsm.NewResource(document),
					})
				})
			}
			callers.Wait()
			startedAt := time.Now()
			c.begin(leader, claimOf("next", "a", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
			if took, expired := time.Since(startedAt), c.expiredInLog(leader); took > 5*time.Second || expired > 0 {
				t.Errorf("the next key took %v, and the log has %d expired commands", took, expired)
			}
		})
	}
}

// After a sleep, a sender's NotAfter is hours old until the next ping. No entry tells it the time, as nothing else is written.
func TestASenderWhoseTimeIsBehindLearnsItWithoutALogEntry(t *testing.T) {
	t.Parallel()
	for _, voters := range []int{1, 2, 3} {
		virtual.Run(t, fmt.Sprint(voters, " voters"), func(t *testing.T) {
			c := startCluster(t, voters, nil)
			for sender := range voters {
				time.Sleep(time.Second + pingInterval/7) // the sleep begins between two pings
				for i := range voters {
					c.skews[i].Add(int64(64 * time.Hour))
				}
				startedAt := time.Now()
				c.begin(sender, claimOf(fmt.Sprint("k", sender), "a", time.Hour, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED)
				if took := time.Since(startedAt); took > time.Second {
					t.Errorf("the first write after the sleep took %v", took)
				}
			}
			if expired := c.expiredInLog(c.leader()); expired > 0 {
				t.Errorf("the log has %d expired commands", expired)
			}
		})
	}
}

func TestExpiredCommandsLeaveTheOthersInOrder(t *testing.T) {
	p := &proposer{open: true, wake: make(chan struct{}, 1), met: newMetrics(), stamp: func() (int64, bool) { return 1000, true }}
	var tooLate, sent string
	queue := func(kind fsm.Kind, key string, notAfter int64) {
		command, _ := (&fsm.Command{Kind: kind, RequestId: make([]byte, 16), NotAfter: notAfter, Key: key}).MarshalVT()
		p.propose(proposal{command: command, done: func(r rpc.Result) {
			if r.Verdict == rpc.Applied && r.Outcome.Code == fsm.Code_TOO_LATE {
				tooLate += key
			}
		}})
	}
	queue(fsm.Kind_CLAIM, "a", 999)
	queue(fsm.Kind_CLAIM, "b", 1000)
	queue(fsm.Kind_RELEASE, "c", 0) // no limit
	queue(fsm.Kind_RENEW, "1", 999)
	queue(fsm.Kind_RENEW, "2", 5000)
	p.dropExpired()
	queue(fsm.Kind_COMPLETE, "3", 5000)
	for _, pr := range p.nextBatch() {
		command, _ := fsm.CheckCommand(pr.command)
		sent += command.Key
	}
	if tooLate != "1a" || sent != "23bc" || p.queue.bytes != 0 {
		t.Errorf("%q are too late, %q are sent, and %d bytes are left", tooLate, sent, p.queue.bytes)
	}
}
