package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

const (
	coldPause = 10 * time.Minute // how long the cluster is off
	coldTTL   = 4 * time.Second
)

// coldStart is one way in which a cluster returns after coldPause.
type coldStart struct {
	wrong int           // the node with the wrong clock
	skew  time.Duration // with -coldPause, it boots with the time at which it stopped
	late  int           // the node that starts after the others
	delay time.Duration
	first int // the node that leads first
}

func TestOneWrongClockAtAStartExpiresNoKeyEarly(t *testing.T) {
	t.Parallel()
	for _, delay := range []time.Duration{25 * time.Second, time.Second} {
		for _, skew := range []time.Duration{-coldPause, coldPause} {
			for i := range 3 * 3 * 3 {
				s := coldStart{wrong: i / 9, skew: skew, late: i / 3 % 3, delay: delay, first: i % 3}
				if testing.Short() && (s.wrong != 1 || s.late != 2 || skew > 0) {
					continue
				}
				virtual.Run(t, fmt.Sprintf("n%d is off by %v, n%d is %v late, n%d leads", s.wrong+1, skew, s.late+1, delay, s.first+1), s.test)
			}
		}
	}
}

// test makes a create each second, and retries all that were acknowledged, at every node, until their TTL ends.
func (s coldStart) test(t *testing.T) {
	c, connectAll := s.stoppedCluster(t)
	time.Sleep(coldPause)
	c.skews[s.wrong].Store(int64(s.skew))
	c.start((s.late + 1) % 3)
	c.start((s.late + 2) % 3)

	sentAt := map[string]time.Time{}
	began, elected := time.Now(), false
	for tick := time.Tick(time.Second); time.Since(began) < s.delay+2*coldTTL; <-tick {
		if c.nodes[s.late] == nil && time.Since(began) >= s.delay {
			c.start(s.late)
		}
		if !elected && c.nodes[s.first] != nil {
			if leader := c.leader(); leader != s.first {
				t.Fatalf("n%d leads first", leader+1)
			}
			elected = true
			connectAll()
		}
		key, now := fmt.Sprint(time.Since(began).Milliseconds()), time.Now()
		if coldCreate(t, c.live()[0], key) == fsm.Code_CREATED {
			sentAt[key] = now
		}
		for key, at := range sentAt {
			for _, n := range c.live() {
				if age := time.Since(at); age < coldTTL && n.Ready() == nil {
					if code := coldCreate(t, n, key); code != fsm.Code_REPLAY {
						t.Fatalf("a retry after %v got %v from %s", age, code, n.cfg.NodeID)
					}
				}
			}
		}
	}
	if len(sentAt) < 4 {
		t.Errorf("only %d creates were acknowledged", len(sentAt))
	}
}

// stoppedCluster returns a cluster in which only s.first can win the next election: it has the longest
// log, and the other two nodes cannot reach each other until connectAll.
func (s coldStart) stoppedCluster(t *testing.T) (c *testCluster, connectAll func()) {
	c = startCluster(t, 3, nil)
	c.transferTo(s.first)
	c.begin(s.first, createOf("before", "before"), 0, fsm.Code_CREATED)
	c.stop((s.first + 1) % 3)
	c.stop((s.first + 2) % 3)
	coldCreate(t, c.nodes[s.first], "uncommitted")
	c.stop(s.first)
	var open atomic.Bool
	c.tune = func(cfg *Config) {
		if first := c.peers[s.first]; cfg.NodeID != first.ID {
			cfg.Platform = starNetwork{virtualNetwork{cfg.withDefaults().Platform}, first.Addr, &open}
		}
	}
	return c, func() { open.Store(true) }
}

// starNetwork reaches only the address hub, until it is open.
type starNetwork struct {
	virtualNetwork
	hub  string
	open *atomic.Bool
}

func (n starNetwork) Dial() func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		if addr != n.hub && !n.open.Load() {
			return nil, errors.New("no route to host")
		}
		return virtual.Dial(ctx, addr)
	}
}

// coldCreate returns the code of a create, or 0 if the cluster is unavailable.
func coldCreate(t *testing.T, n *Node, key string) fsm.Code {
	t.Helper()
	id := fmt.Sprintf("%s-%s-%d", key, n.cfg.NodeID, time.Now().UnixMilli())
	create := createOf(key, id)
	create.Ttl = coldTTL.Milliseconds()
	o, err := n.Begin(within(t, 500*time.Millisecond), create, 0)
	if err != nil && !errors.Is(err, ErrUnavailable) {
		t.Fatal(err)
	}
	return o.GetCode()
}

// restartTwoThatDisagree returns once n1 or n2 leads.
func restartTwoThatDisagree(t *testing.T) (*testCluster, *sharedLog) {
	var log sharedLog
	c := startCluster(t, 3, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
	for i := range 3 {
		c.stop(i)
	}
	c.skews[0].Store(int64(48 * time.Hour))
	c.start(0)
	c.start(1)
	c.leader()
	return c, &log
}

func TestTheLogSaysThatTheThirdClockHasEndedTheWait(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c, log := restartTwoThatDisagree(t)
		time.Sleep(5 * time.Second)
		c.start(2)
		time.Sleep(30 * time.Second)
		if lines := log.lines("no longer wait"); len(lines) != 1 || len(log.lines("can expire early")) > 0 {
			t.Errorf("the log has %q", log.lines("clocks"))
		}
	})
}

func TestTwoNodesWhoseClocksDisagreeServeAfterTheWaitAndWarn(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c, log := restartTwoThatDisagree(t)
		elected := time.Now()
		c.begin(0, createOf("k", "k"), 0, fsm.Code_CREATED)
		if took := time.Since(elected); (took - 30*time.Second).Abs() > time.Second {
			t.Errorf("the first create took %v, want 30 s", took)
		}
		time.Sleep(5 * time.Second) // neither line is repeated
		for _, message := range []string{"writes wait for the clocks", "can expire early"} {
			lines := log.lines(message)
			for _, part := range []string{"level=WARN", "n1 2080-01-03T", "n2 2080-01-01T", "silent=n3"} {
				if len(lines) != 1 || !strings.Contains(lines[0], part) {
					t.Errorf("want one line with %q and %q, got %q", message, part, lines)
				}
			}
		}
	})
}

func TestReadinessNamesTheWaitForClocks(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c, _ := restartTwoThatDisagree(t)
		time.Sleep(5 * time.Second)
		for _, n := range c.live() {
			if err := n.Ready(); !errors.Is(err, errClockWait) {
				t.Errorf("during the wait, %s says: %v", n.cfg.NodeID, err)
			}
		}
		leader := c.leader()
		c.stop(leader)
		time.Sleep(5 * time.Second)
		if err := c.nodes[1-leader].Ready(); err != errNotCaughtUp {
			t.Errorf("without a leader, the other node says: %v", err)
		}
	})
}

// All voters start after coldPause. n2 boots with the time at which it stopped, and is corrected 10 s later.
func TestOneSlowClockAtAStartExpiresNoKeyOfAnyNumberOfVoters(t *testing.T) {
	t.Parallel()
	for _, voters := range []int{2, 4, 5} {
		virtual.Run(t, fmt.Sprint(voters), func(t *testing.T) {
			c := startCluster(t, voters, nil)
			for i := range voters {
				c.stop(i)
			}
			time.Sleep(coldPause)
			c.skews[1].Store(int64(-coldPause))
			for i := range voters {
				c.start(i)
			}
			time.AfterFunc(10*time.Second, func() { c.skews[1].Store(0) })
			first, retry := createOf("k", "first"), createOf("k", "retry")
			first.Ttl = time.Minute.Milliseconds()
			c.begin(0, first, 0, fsm.Code_CREATED)
			time.Sleep(15 * time.Second)
			c.begin(0, retry, 0, fsm.Code_REPLAY)
		})
	}
}

// The clock of n2 is a minute slow. While n3 is replaced, n1 and n2 are the only voters.
func TestASlowClockShortensNoLeaseWhileANodeIsReplaced(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.skews[1].Store(int64(-time.Minute))
		c.stop(2)
		if err := c.nodes[0].RemoveNode(t.Context(), "n3"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute) // if cluster time followed n2, it would run 1% slow, and lose 1.2 s
		c.startToJoin(2)
		c.begin(0, claimOf("k", "a", 10*time.Second, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED)
		nearItsEnd := time.After(9500 * time.Millisecond)
		if err := c.nodes[0].AddNode(t.Context(), "n3", c.peers[2].Addr, true); err != nil {
			t.Fatal(err)
		}
		<-nearItsEnd
		c.begin(0, claimOf("k", "b", 10*time.Second, fsm.OnLapse_RETRY), 0, fsm.Code_IN_FLIGHT)
	})
}
