package cluster

import (
	"bytes"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft-wal/fs"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestASweepLeavesTheLogToOthersUntilItIsFarBehind(t *testing.T) {
	const took = 12 * time.Millisecond
	for _, test := range []struct{ behind, want time.Duration }{
		{-time.Second, 36 * time.Millisecond}, // another leader's clock may have been ahead
		{0, 36 * time.Millisecond},
		{15 * time.Second, 36 * time.Millisecond},
		{30 * time.Second, 12 * time.Millisecond},
		{45 * time.Second, 4 * time.Millisecond},
		{time.Minute, 0},
		{1000 * time.Hour, 0},
	} {
		if got := sweepPause(sweepLimit, 0, took, test.behind); got.Round(time.Microsecond) != test.want {
			t.Errorf("%v behind it pauses %v; want %v", test.behind, got, test.want)
		}
		if got := sweepPause(sweepLimit-1, 0, took, test.behind); got.Round(time.Microsecond) != max(test.want, minSweepInterval) {
			t.Errorf("%v behind, and with nothing left, it pauses %v", test.behind, got)
		}
	}
}

// An entry may take long once, because there is no leader or a disk hangs. The next sweep must
// not wait for three times as long.
func TestASweepGoesOnSoonAfterAnEntryThatTookLong(t *testing.T) {
	if got := sweepPause(1, 0, 10*time.Second, 0); got != maxSweepPause {
		t.Errorf("after 10 s it pauses %v; want %v", got, maxSweepPause)
	}
}

func TestASweepPausesLessTheMoreKeysArrive(t *testing.T) {
	const took = 12 * time.Millisecond
	for target, want := range map[uint32]time.Duration{62: 3 * took, 125: took, 200: took / 4, sweepLimit: 0, maxSweepLimit: 0} {
		if got := sweepPause(sweepLimit, target, took, 0); got.Round(time.Microsecond) != want {
			t.Errorf("with %d to remove it pauses %v; want %v", target, got, want)
		}
	}
}

// slowReads is a store whose disk takes a while for each read.
type slowReads struct {
	store.Store
	each time.Duration
}

func (s *slowReads) Get(key []byte) ([]byte, error) {
	time.Sleep(s.each)
	return s.Store.Get(key)
}

func TestAnEntryGrowsOnlyWhileItsRecordsAreQuickToRead(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		disk := &slowReads{Store: store.NewMem()}
		m, err := fsm.Open(disk)
		if err != nil {
			t.Fatal(err)
		}
		var commands [][]byte
		add := func(c *fsm.Command) {
			c.RequestId = fmt.Appendf(nil, "%016d", len(commands))
			encoded, err := c.MarshalVT()
			if err != nil {
				t.Fatal(err)
			}
			commands = append(commands, encoded)
		}
		add(&fsm.Command{Kind: fsm.Kind_BIND, ClusterId: make([]byte, 16), Nodes: []*fsm.Node{{Id: "n1", RaftAddr: "n1:1", Incarnation: make([]byte, 16)}}})
		for i := range 1000 {
			add(claimOf(fmt.Sprint(i), "a", time.Second, fsm.OnLapse_BLOCK))
		}
		if _, err := m.Apply([]fsm.LogEntry{{Index: 1, Term: 1, Data: fsm.EncodeEntry(1000, commands)}}); err != nil {
			t.Fatal(err)
		}
		for _, test := range []struct {
			read         time.Duration
			target, want uint32
		}{
			{20 * time.Microsecond, 10, sweepLimit},
			{20 * time.Microsecond, 800, 800},
			{20 * time.Microsecond, maxSweepLimit, 1000}, // all that are due
			{time.Millisecond, maxSweepLimit, 19*16 + 1},
			{5 * time.Millisecond, maxSweepLimit, sweepLimit},
		} {
			disk.each = test.read
			if got, err := affordableLimit(m, 2000, test.target); got != test.want || err != nil {
				t.Errorf("reads of %v, target %d: limit %d, error %v; want %d", test.read, test.target, got, err, test.want)
			}
		}
	})
}

// Entries of sweepLimit could not keep up with these callers, even without a pause. The slow network
// keeps the number of keys small.
func TestTheSweepKeepsUpWithManyCallers(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		const callers, ttl, maxLag = 600, time.Second, time.Second
		c := startCluster(t, 3, withRoundTrip(80*time.Millisecond))
		c.inOneTerm(func(leader int) error {
			n, end := c.nodes[leader], time.Now().Add(2*ttl+maxLag)
			var running sync.WaitGroup
			defer running.Wait()
			for caller := range callers {
				running.Go(func() {
					for i := 0; time.Now().Before(end); i++ {
						key := fmt.Sprint(caller, "-", i)
						if _, err := n.Propose(t.Context(), &fsm.Command{
							Kind: fsm.Kind_CREATE, Namespace: "default", Key: key, Surface: fsm.Surface_SURFACE_CREATE, Ttl: ttl.Milliseconds(),
							Resource: fsm.NewResource(nil),
						}); err != nil {
							t.Error(err)
							return
						}
					}
				})
			}
			time.Sleep(ttl)
			created := n.state.Meta().Resources
			time.Sleep(ttl + maxLag)
			meta := n.state.Meta()
			if removed := meta.Resources - meta.Completed; created < 2*callers || removed < created {
				return fmt.Errorf("%d keys expired %v ago or earlier, and %d are removed", created, maxLag, removed)
			}
			return nil
		})
	})
}

// sharedLog collects the logs of several nodes.
type sharedLog struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *sharedLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

// lines returns the lines that contain s.
func (l *sharedLog) lines(s string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(strings.Split(l.text.String(), "\n"), func(line string) bool { return !strings.Contains(line, s) })
}

func TestKeysThatNeedADecisionAreListedEverywhereAndLoggedOnce(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var log sharedLog
		c := startCluster(t, 3, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
		c.inOneTerm(func(leader int) error {
			key := fsm.Key{Namespace: "default", Key: "pay"}
			eventually.True(t, "the feature level", func() bool { return c.nodes[0].Meta().ListsBlocked() })
			claim := claimOf(key.Key, "A", 100*time.Millisecond, fsm.OnLapse_BLOCK)
			claim.Origin = &fsm.Origin{Route: "/charges/{id}", Method: "POST", Path: "/charges/secret"}
			c.begin(0, claim, 0, fsm.Code_GRANTED)
			for _, n := range c.nodes {
				eventually.True(t, n.cfg.NodeID+" to list the key", func() bool {
					held, err := n.Blocked(t.Context(), fsm.Key{}, 100)
					return err == nil && n.Meta().Blocked == 1 && slices.ContainsFunc(held, func(h fsm.Held) bool {
						return h.Key == key && h.Record.Origin.GetPath() == "/charges/secret" && h.Record.Origin.Node == "n1"
					})
				})
			}
			if err := c.nodes[leader].Barrier(t.Context()); err != nil { // after the entry that blocks the key
				return err
			}
			lines := log.lines("key=" + key.Hash())
			if len(lines) != 1 || !strings.Contains(lines[0], "route=/charges/{id}") || !strings.Contains(lines[0], "ran_on=n1") || strings.Contains(lines[0], "secret") {
				return fmt.Errorf("of the key the log has %q", lines)
			}
			return nil
		})
	})
}

// A key may become blocked while no node leads.
func TestANewLeaderLogsTheBlockedKeys(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var log sharedLog
		c := startCluster(t, 3, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
		eventually.True(t, "the feature level", func() bool { return c.nodes[0].Meta().ListsBlocked() })
		key := fsm.Key{Namespace: "default", Key: "pay"}
		for i := range loggedPerSecond { // these are listed before it
			c.begin(0, claimOf(fmt.Sprint(i), "A", 100*time.Millisecond, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		}
		c.begin(0, claimOf(key.Key, "A", 100*time.Millisecond, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		eventually.True(t, "the keys to be blocked", func() bool { return c.nodes[0].Meta().Blocked == loggedPerSecond+1 })
		next := c.follower()
		c.transferTo(next)
		eventually.True(t, "the new leader to log it", func() bool {
			if c.leader() != next { // it logs only once it has applied an entry of its own term
				c.transferTo(next)
			}
			return slices.ContainsFunc(log.lines("key="+key.Hash()), func(line string) bool { return strings.Contains(line, "node="+c.peers[next].ID+" ") })
		})
	})
}

// The test's own goroutine stands for a request: it is runnable throughout the sweep, and notes how many entries pass it.
func TestASweepWithoutPausesLetsRequestsRun(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, func(cfg *Config) { cfg.logOptions.FS = slowSyncs{fs.New(), new(atomic.Int64)} }) // syncs take no time
		node := c.nodes[0]
		var callers sync.WaitGroup
		for n := range 20 * sweepLimit {
			callers.Go(func() { c.begin(0, claimOf(fmt.Sprint(n), "a", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED) })
		}
		callers.Wait()
		c.skews[0].Add(int64(time.Minute + 2*urgentBacklog))
		if err := node.waiters.awaitEntry(t.Context(), node.state.Applied()+1); err != nil {
			t.Fatal(err)
		}
		var most uint64
		for turns, seen := 0, node.state.Applied(); node.state.Meta().Claimed > 0; turns++ {
			if turns == 100_000_000 { // virtual time stands still meanwhile
				t.Fatal("the sweep pauses")
			}
			runtime.Gosched()
			applied := node.state.Applied()
			most, seen = max(most, applied-seen), applied
		}
		if most > 3 {
			t.Errorf("%d entries were swept while a request could run", most)
		}
	})
}
