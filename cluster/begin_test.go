package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/shed"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// slowSyncs is a real disk for a node's log, whose syncs take as long as delay says.
type slowSyncs struct {
	types.VFS
	delay *atomic.Int64
}

func (d slowSyncs) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := d.VFS.Create(dir, name, size)
	return slowSyncFile{f, d.delay}, err
}

func (d slowSyncs) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.VFS.OpenWriter(dir, name)
	return slowSyncFile{f, d.delay}, err
}

type slowSyncFile struct {
	types.WritableFile
	delay *atomic.Int64
}

func (f slowSyncFile) Sync() error {
	time.Sleep(time.Duration(f.delay.Load()))
	return nil // the test survives no power cut
}

// surge sends requests of 100 kB in an open loop. Each has so many creates.
type surge struct {
	*testCluster
	creates  int
	resource *fsm.Resource
	keys     int
	callers  sync.WaitGroup

	stored, prompt, refused atomic.Int64 // prompt: stored within 2 s of its arrival
}

// arrive starts callers, whatever has become of earlier ones. Each retries at the next node for 20 s, as docs/retries.md says.
func (s *surge) arrive(perSecond, seconds int) {
	for range perSecond * seconds {
		s.keys++
		n, arrival := s.keys, time.Now()
		s.callers.Go(func() {
			for try := n; time.Since(arrival) < 20*time.Second; try++ {
				pause, ok := s.create(s.nodes[try%3], fmt.Sprint("order-", n))
				if ok {
					if s.stored.Add(1); time.Since(arrival) < 2*time.Second {
						s.prompt.Add(1)
					}
					return
				}
				time.Sleep(max(pause, time.Second))
			}
		})
		time.Sleep(time.Second / time.Duration(perSecond))
	}
}

// create makes one try. After 5 s the caller leaves, and the node goes on.
func (s *surge) create(node *Node, key string) (pause time.Duration, ok bool) {
	done := make(chan error, 1)
	s.callers.Go(func() {
		var creates []*fsm.Command
		for i := range s.creates {
			creates = append(creates, &fsm.Command{
				Kind: fsm.Kind_CREATE, Namespace: "default", Key: fmt.Sprint(key, "-", i), Surface: fsm.Surface_SURFACE_CREATE, Fingerprint: []byte("f"),
				Ttl: time.Hour.Milliseconds(), Resource: s.resource,
			})
		}
		o, err := node.Begin(context.Background(), fsm.NewBatch(creates), 0)
		for _, each := range append(o.GetOutcomes(), o) {
			if err == nil && !slices.Contains([]fsm.Code{fsm.Code_OK, fsm.Code_CREATED, fsm.Code_REPLAY}, each.Code) {
				s.t.Errorf("%s gets %v", key, each)
			}
		}
		done <- err
	})
	select {
	case err := <-done:
		if refusal, ok := errors.AsType[*shed.Refusal](err); ok {
			s.refused.Add(1)
			return refusal.RetryAfter, false
		}
		return 0, err == nil
	case <-time.After(5 * time.Second):
		return 0, false
	}
}

func TestAClusterWithSlowDisksWorksThroughASurgeAndRecovers(t *testing.T) { surgeAtSlowDisks(t, 1) }

func TestAClusterWithSlowDisksWorksThroughASurgeOfBatches(t *testing.T) { surgeAtSlowDisks(t, 20) }

// With syncs of 250 ms, the cluster stores 20 of these requests a second.
func surgeAtSlowDisks(t *testing.T, creates int) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var delay atomic.Int64
		c := startCluster(t, 3, func(cfg *Config) {
			withLatency(cfg)
			cfg.RequestTimeout, cfg.logOptions.FS = 10*time.Second, slowSyncs{fs.New(), &delay}
		})
		document := make([]byte, 100_000/creates-100) // the rest of a command takes 100 bytes
		rand.Read(document)
		s := &surge{testCluster: c, creates: creates, resource: fsm.NewResource(document)}
		defer s.callers.Wait()
		const lease = 3 * time.Second
		job := c.begin(1, claimOf("job", "a", lease, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence
		lost := c.begin(1, claimOf("lost", "a", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence
		delay.Store(int64(250 * time.Millisecond))
		defer delay.Store(0)

		s.callers.Go(func() { // a job that began before the surge keeps its lease
			for range 12 {
				time.Sleep(lease / 3)
				renewal := &fsm.Command{Kind: fsm.Kind_RENEW, Namespace: "default", Key: "job", Fence: job}
				startedAt := time.Now()
				if o, err := c.nodes[1].Propose(t.Context(), renewal); o.GetCode() != fsm.Code_OK || time.Since(startedAt) > lease/3 {
					t.Errorf("a renewal took %v: %v, %v", time.Since(startedAt), o.GetCode(), err)
					return
				}
			}
		})
		s.callers.Go(func() { // a library learns the fence of a lost grant by claiming again
			time.Sleep(8 * time.Second)
			for _, node := range c.nodes {
				if !node.NewKeys().Overloaded() {
					t.Errorf("%s is not overloaded", node.cfg.NodeID)
				}
				for range 2 {
					if o, err := node.Begin(t.Context(), claimOf("lost", "a", time.Hour, fsm.OnLapse_BLOCK), 0); o.GetRecord().GetFence() != lost {
						t.Errorf("the clean-up of a lost claim at %s: %v, %v", node.cfg.NodeID, o.GetCode(), err)
					}
				}
			}
		})
		s.arrive(50, 10)
		s.stored.Store(0)
		s.arrive(50, 10)
		if stored := s.stored.Load(); stored < 160 || s.refused.Load() == 0 {
			t.Errorf("in the last 10 s of the surge, %d callers were served, want 160; %d tries were refused", stored, s.refused.Load())
		}
		s.arrive(6, 22)
		s.prompt.Store(0)
		s.refused.Store(0)
		s.arrive(6, 5)
		if prompt, refused := s.prompt.Load(), s.refused.Load(); prompt < 27 || refused > 0 {
			t.Errorf("after the surge, %d of 30 callers were served promptly, and %d tries were refused", prompt, refused)
		}
	})
}

// buying returns a claim for one and the same purchase. A duplicate is refused.
func buying(key, allow string) *fsm.Command {
	c := claimOf(key, "", time.Minute, fsm.OnLapse_BLOCK)
	c.Same = &fsm.Same{Purchase: bytes.Repeat([]byte{7}, 32), Within: c.Ttl, Refuse: true, Allow: allow}
	return c
}

func cancelling(key string) *fsm.Command {
	return &fsm.Command{Kind: fsm.Kind_CANCEL, Namespace: "default", Key: key, Ttl: (24 * time.Hour).Milliseconds()}
}

// A refused request may run later. A node that is behind must not decide it from its own state then.
// Operators learn of each duplicate once, from a metric and from the log.
func TestDuplicatesAreReportedAndOnlyFinalOutcomesAreLocal(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var log sharedLog
		c := startCluster(t, 1, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
		local := func(cmd *fsm.Command) fsm.Code {
			o, _, err := c.nodes[0].local.decide(cmd)
			if err != nil {
				t.Fatal(err)
			}
			return o.GetCode()
		}
		c.begin(0, buying("a", ""), 0, fsm.Code_GRANTED)
		refused := c.begin(0, buying("b", ""), 0, fsm.Code_SAME_REQUEST)
		if got := local(buying("b", "")); got != fsm.Code_CODE_NONE {
			t.Errorf("a refused request gets %v", got)
		}
		c.begin(0, buying("b", refused.Record.SameAs("default").Operation()), 0, fsm.Code_GRANTED)
		c.begin(0, cancelling("c"), 0, fsm.Code_OK)
		other := buying("c", "")
		other.Surface, other.Fingerprint = fsm.Surface_SURFACE_GATEWAY, []byte("other")
		if got := local(other); got != fsm.Code_REPLAY {
			t.Errorf("a cancelled request gets %v", got)
		}
		if got := local(cancelling("c")); got != fsm.Code_CODE_NONE {
			t.Errorf("a cancellation gets %v", got)
		}

		// warning returns a claim with same-then: warn, for another purchase than those above.
		warning := func(key, allow string, surface fsm.Surface) *fsm.Command {
			cmd := buying(key, allow)
			cmd.Same.Purchase[0], cmd.Same.Refuse, cmd.AttemptId = 8, false, "A"
			cmd.Surface, cmd.Level, cmd.Origin = surface, fsm.SpellingLevel, &fsm.Origin{Route: "/charges", Method: "POST", Path: "/charges"}
			return cmd
		}
		named := func(key string) fsm.Key { return fsm.Key{Namespace: "default", Key: key} }
		const gateway = fsm.Surface_SURFACE_GATEWAY
		unknown := warning("guest", "", gateway)
		unknown.Same.Purchase = nil
		for _, cmd := range []*fsm.Command{
			warning("first", "", gateway),
			warning("second", "", gateway),
			warning("second", "", gateway), // repeated, as if its response was lost
			warning("wanted", named("second").Operation(), gateway),
			warning("direct", "", fsm.Surface_SURFACE_KEYS), // its route is not a label
			unknown,
		} {
			c.begin(0, cmd, 0, fsm.Code_GRANTED)
		}
		for _, labels := range [][]string{{"/charges", "warned"}, {"/charges", "allowed"}, {"/charges", "not-compared"}, {"", "warned"}, {"", "refused"}, {"", "allowed"}} {
			if n := counted(t, c.nodes[0].met.samePurchases.With(prometheus.Labels{"route": labels[0], "result": labels[1]})); n != 1 {
				t.Errorf("%q is counted %v times", labels, n)
			}
		}
		lines := log.lines(`level=WARN msg="a caller has sent the same purchase under another key"`)
		if len(lines) != 5 { // b twice, second, wanted and direct
			t.Fatalf("the log has %q", lines)
		}
		for i, want := range []struct{ result, key, earlier string }{{"warned", "second", "first"}, {"allowed", "wanted", "second"}} {
			fields := fmt.Sprintf("result=%s route=/charges namespace=default key=%s earlier_key=%s", want.result, named(want.key).Hash(), named(want.earlier).Hash())
			if line := lines[2+i]; !strings.Contains(line, fields) {
				t.Errorf("the log has %s, want %s", line, fields)
			}
		}
	})
}

func TestACancellationWaitsForTheKeyInFlight(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		granted := c.begin(0, claimOf("k", "", time.Minute, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		c.begin(1, cancelling("k"), 0, fsm.Code_IN_FLIGHT)
		codes := make(chan fsm.Code)
		go func() {
			o, err := c.nodes[1].Begin(t.Context(), cancelling("k"), time.Minute)
			if err != nil {
				t.Error(err)
			}
			codes <- o.GetCode()
		}()
		eventually.True(t, "the cancellation to wait", func() bool {
			w := c.nodes[1].waiters
			w.mu.Lock()
			defer w.mu.Unlock()
			return len(w.keys) == 1
		})
		c.propose(2, &fsm.Command{Kind: fsm.Kind_RELEASE, Namespace: "default", Key: "k", Fence: granted.Record.Fence}, fsm.Code_OK)
		if got := <-codes; got != fsm.Code_OK {
			t.Errorf("it gets %v", got)
		}
		for i := range c.nodes { // the request comes late, through any node
			c.begin(i, claimOf("k", "", time.Minute, fsm.OnLapse_BLOCK), 0, fsm.Code_REPLAY)
		}
	})
}

func TestOnlyANewKeyIsRefusedForBeingLate(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		c.begin(0, claimOf("known", "a", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED)
		for _, key := range []string{"known", "new"} {
			for _, turn := range []shed.Turn{shed.OnTime, shed.Late} {
				err := c.nodes[0].CheckOverload(claimOf(key, "b", time.Hour, fsm.OnLapse_BLOCK), turn)
				if _, refused := errors.AsType[*shed.Refusal](err); refused != (key == "new" && turn == shed.Late) {
					t.Errorf("the key %s, after the turn %d: %v", key, turn, err)
				}
			}
		}
	})
}
