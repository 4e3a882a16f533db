package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/cluster/peer"
	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/shed"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAForgottenKeyIsReplayedByNoNode(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		for i := range 9 {
			key := fmt.Sprint("k", i)
			claim := claimOf(key, "", time.Minute, fsm.OnLapse_RETRY)
			fence := c.begin(0, claim, 0, fsm.Code_GRANTED).Record.Fence
			c.complete(0, key, fence, "x")
			for _, n := range c.nodes {
				eventually.True(t, "a replay by "+n.cfg.NodeID, func() bool { return n.Replay(claim) != nil })
			}
			o, err := c.nodes[i%3].Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_FORGET, Namespace: claim.Namespace, Key: key, Fence: fence})
			if err != nil || o.Code != fsm.Code_OK {
				t.Fatal(o, err)
			}
			for _, n := range c.nodes {
				if o := n.Replay(claim); o != nil {
					t.Errorf("%s replays %s, which is forgotten", n.cfg.NodeID, key)
				}
			}
		}
	})
}

func TestACommandDoesNotWaitForWhoLedBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(Config{NodeID: "self"}.withDefaults())
		defer n.cancel()
		n.connectParts(unapplied{})
		n.conns.Dial, _ = pipes()
		n.raft.leader.set("old")
		leader, changed := n.raft.leader.get()
		n.raft.leader.set("new") // before the command is sent
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if r := n.committer.send(ctx, leader, changed, []byte("x")); r.Verdict != rpc.Unknown || ctx.Err() != nil {
			t.Errorf("verdict %v after %v", r.Verdict, ctx.Err())
		}
	})
}

func TestAResendIsTheSameCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var responses []rpc.Result
		for _, v := range []rpc.Verdict{rpc.Unknown, rpc.NotApplied, rpc.Unknown, rpc.Applied} {
			responses = append(responses, rpc.Result{Verdict: v, Outcome: &fsm.Outcome{Code: fsm.Code_OK}})
		}
		n, sent := scriptedLeader(t, results(responses...)...)
		o, err := n.Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_RENEW, Namespace: "default", Key: "k", Fence: 1})
		commands := sent()
		if err != nil || o.Code != fsm.Code_OK {
			t.Fatalf("%v %v", o.GetCode(), err)
		}
		for _, c := range commands {
			if !bytes.Equal(c, commands[0]) {
				t.Errorf("a resend is %x, the command was %x", c, commands[0])
			}
		}
		if len(commands) != len(responses) {
			t.Errorf("it was sent %d times, want %d", len(commands), len(responses))
		}
	})
}

// A record may expire between two copies of the command that settles it. The response that
// nothing was changed is right only if no earlier copy may have been applied.
func TestAStaleFenceIsNoOutcomeOfACompletionThatMayHaveBeenAppliedBefore(t *testing.T) {
	type sent struct {
		kind   fsm.Kind
		retry  bool
		before []rpc.Verdict
		code   fsm.Code
		told   bool
	}
	for _, c := range []sent{
		{fsm.Kind_COMPLETE, false, []rpc.Verdict{rpc.Unknown}, fsm.Code_STALE_FENCE, false},
		{fsm.Kind_COMPLETE, false, []rpc.Verdict{rpc.Unknown, rpc.NotApplied, rpc.NotApplied}, fsm.Code_STALE_FENCE, false},
		{fsm.Kind_COMPLETE, false, []rpc.Verdict{rpc.Unknown}, fsm.Code_OK, true},
		{fsm.Kind_COMPLETE, false, []rpc.Verdict{rpc.NotApplied}, fsm.Code_STALE_FENCE, true},
		{fsm.Kind_FAIL, false, []rpc.Verdict{rpc.Unknown}, fsm.Code_STALE_FENCE, false},
		{fsm.Kind_FAIL, false, []rpc.Verdict{rpc.NotApplied}, fsm.Code_STALE_FENCE, true},
		{fsm.Kind_RESOLVE, false, []rpc.Verdict{rpc.Unknown}, fsm.Code_STALE_FENCE, false},
		{fsm.Kind_RESOLVE, false, []rpc.Verdict{rpc.Unknown}, fsm.Code_NOT_FOUND, false},
		{fsm.Kind_RESOLVE, false, nil, fsm.Code_NOT_FOUND, true},
		// Removals are remembered, and the renewal of an expired lease has no lasting effect.
		{fsm.Kind_RESOLVE, true, []rpc.Verdict{rpc.Unknown}, fsm.Code_NOT_FOUND, true},
		{fsm.Kind_FORGET, false, []rpc.Verdict{rpc.Unknown}, fsm.Code_NOT_FOUND, true},
		{fsm.Kind_RENEW, false, []rpc.Verdict{rpc.Unknown}, fsm.Code_STALE_FENCE, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var responses []rpc.Result
			for _, v := range c.before {
				responses = append(responses, rpc.Result{Verdict: v})
			}
			n, commands := scriptedLeader(t, results(append(responses, rpc.Result{Verdict: rpc.Applied, Outcome: &fsm.Outcome{Code: c.code}})...)...)
			o, err := n.Propose(t.Context(), &fsm.Command{Kind: c.kind, Namespace: "default", Key: "k", Fence: 1, Retry: c.retry})
			if n := len(commands()); n != len(c.before)+1 {
				t.Errorf("%+v: sent %d times", c, n)
			}
			var u *unavailable
			if told := o != nil && o.Code == c.code; told != c.told || !told && !(errors.As(err, &u) && u.maybeApplied) {
				t.Errorf("%+v: %v, %v", c, o, err)
			}
		})
	}
}

// The leader may have committed the first copy before it hung up.
func TestACompletionWhoseConnectionBrokeMayHaveBeenApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stale := results(rpc.Result{Verdict: rpc.Applied, Outcome: &fsm.Outcome{Code: fsm.Code_STALE_FENCE}})[0]
		n, sent := scriptedLeader(t, hangUp, stale)
		o, err := n.Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_COMPLETE, Namespace: "default", Key: "k", Fence: 1})
		copies := len(sent())
		if u, ok := errors.AsType[*unavailable](err); !ok || !u.maybeApplied || copies != 2 {
			t.Errorf("after %d copies the result is %v, %v", copies, o, err)
		}
	})
}

func TestACommandThatNobodyUnderstandsIsRefusedAndStopsNobody(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		leader, follower := c.leader(), c.follower()
		term := c.nodes[leader].raft.term() // otherwise the command would be refused for its term
		known, err := (&fsm.Command{Kind: fsm.Kind_READ, Term: term}).MarshalVT()
		if err != nil {
			t.Fatal(err)
		}
		ofLevel, err := (&fsm.Command{Kind: fsm.Kind_FEATURE_LEVEL, Level: fsm.FeatureLevel + 1, Term: term}).MarshalVT()
		if err != nil {
			t.Fatal(err)
		}
		for name, command := range map[string][]byte{
			"nothing":                {},
			"no encoding":            {0xff, 0xff, 0xff},
			"a kind of later":        append([]byte{8, 99}, known[2:]...),
			"a field of later":       append(known, 0xf8, 0x3f, 1),
			"a level of later":       ofLevel,
			"one that is cut in two": known[:1],
		} {
			f, err := c.nodes[follower].conns.To(c.peers[leader].ID).Ask(t.Context(), rpc.FramePropose, command)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if r, err := rpc.DecodeResult(f.Payload); err != nil || r.Verdict != rpc.NotApplied {
				t.Errorf("%s: verdict %v (%v), want not applied", name, r.Verdict, err)
			}
		}
		c.begin(follower, claimOf("after", "", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED)
		for _, n := range c.nodes {
			select {
			case err := <-n.Fatal():
				t.Errorf("%s stopped: %v", n.cfg.NodeID, err)
			default:
			}
		}
	})
}

// With the term of the last leader, the command would have no effect.
func TestAResendIsStampedWithTheTermOfTheDay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, sent := scriptedLeader(t, results(rpc.Result{Verdict: rpc.Unknown}, rpc.Result{Verdict: rpc.Unknown}, rpc.Result{Verdict: rpc.Applied, Outcome: &fsm.Outcome{Code: fsm.Code_OK}})...)
		terms := []uint64{7, 8, 8, 6}
		n.raft.term = func() uint64 {
			now := terms[0]
			terms = terms[min(1, len(terms)-1):]
			return now
		}
		if _, err := n.Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_READ}); err != nil {
			t.Fatal(err)
		}
		var got []uint64
		for _, b := range sent() {
			c, err := fsm.CheckCommand(b)
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, c.Term)
		}
		if want := []uint64{7, 8, 8}; !slices.Equal(got, want) {
			t.Errorf("it was sent in terms %v, want %v", got, want)
		}
	})
}

func TestAClaimThatLapsedUnusedIsReleased(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		for _, attempt := range []string{"", "A"} {
			claim := claimOf("k", attempt, 100*time.Millisecond, fsm.OnLapse_BLOCK)
			c.propose(0, claim, fsm.Code_GRANTED)
			eventually.True(t, "the lease to lapse", func() bool { return c.read(0, "k").State == fsm.State_UNKNOWN })
			c.nodes[0].committer.abandon(claim, &unavailable{maybeApplied: true})
			eventually.True(t, "the key to be free", func() bool { return c.read(1, "k") == nil })
		}
	})
}

// The callers of two grants have disconnected, and the quorum is lost before their releases. The key "held" has reached a retry.
func TestTheReleaseOfAnUndeliveredGrantOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		fences := map[string]uint64{}
		for _, key := range []string{"lost", "held", "held"} {
			fences[key] = c.begin(0, claimOf(key, "A", time.Second, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence
		}
		c.stop(1)
		c.stop(2)
		eventually.True(t, "no leader, whose log would keep the release", func() bool { return c.nodes[0].Leadership().Leader == "" })
		for key, fence := range fences {
			release := &fsm.Command{Kind: fsm.Kind_RELEASE, Namespace: "default", Key: key, Fence: fence, Undelivered: true}
			if _, err := c.nodes[0].Propose(t.Context(), release); !errors.Is(err, ErrUnavailable) {
				t.Fatalf("a release without a quorum: %v", err)
			}
		}
		c.start(1)
		c.start(2)
		c.awaitReady()
		time.Sleep(5 * time.Second)
		if lost, held := c.read(1, "lost"), c.read(1, "held"); lost != nil || held.GetState() != fsm.State_UNKNOWN {
			t.Errorf("the lost grant is %v, and the received one %v", lost.GetState(), held.GetState())
		}
	})
}

// Another request of the attempt may get the grant after the read. So the state machine decides
// again when it applies the release.
func TestWhatWasGivenUpIsReleasedIfNobodyHasIt(t *testing.T) {
	own := []byte("sixteen bytes id")
	for _, c := range []struct {
		name    string
		outcome *fsm.Outcome // of the read
		release bool
	}{
		{"granted", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_CLAIMED, RequestId: own, Fence: 3}}, true},
		{"lapsed", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_UNKNOWN, RequestId: own, Fence: 3}}, true},
		{"granted to the attempt again", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_CLAIMED, RequestId: own, Delivered: true}}, false},
		{"failed", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_UNKNOWN, RequestId: own, Failed: true}}, false},
		{"completed", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_COMPLETED, RequestId: own}}, false},
		{"another's", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_CLAIMED, RequestId: []byte("another's")}}, false},
		{"absent", &fsm.Outcome{Code: fsm.Code_NOT_FOUND}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			responses := []rpc.Result{{Verdict: rpc.Applied, Outcome: c.outcome}}
			if c.release {
				responses = append(responses, rpc.Result{Verdict: rpc.Applied, Outcome: &fsm.Outcome{Code: fsm.Code_OK}})
			}
			n, sent := scriptedLeader(t, results(responses...)...)
			ended := n.committer.releaseUnused(own, fsm.Key{Namespace: "default", Key: "k"})
			commands := sent()
			if ended == c.release || len(commands) != len(responses) {
				t.Fatalf("%s: %d commands were sent, and it ended: %v", c.name, len(commands), ended)
			}
			if !c.release {
				return
			}
			release := new(fsm.Command)
			if err := release.UnmarshalVT(commands[1]); err != nil || release.Kind != fsm.Kind_RELEASE || release.Fence != 3 || !release.Undelivered {
				t.Errorf("%s: what follows the read is %v (%v)", c.name, release, err)
			}
		})
	}
}

func TestAGrantThatTheSameAttemptHoldsIsNotReleasedUnderIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		undelivered := claimOf("k", "A", time.Minute, fsm.OnLapse_RETRY)
		c.propose(0, undelivered, fsm.Code_GRANTED)
		held := c.begin(1, claimOf("k", "A", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED)
		c.nodes[0].committer.abandon(undelivered, &unavailable{maybeApplied: true})
		for range 20 {
			time.Sleep(10 * time.Millisecond) // for the release, which runs in the background
			c.begin(2, claimOf("k", "B", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_IN_FLIGHT)
		}
		c.complete(1, "k", held.Record.Fence, "by A")
	})
}

// earplugs is a platform whose node receives nothing from its peers while its turn is taken. What it
// sends still arrives.
type earplugs struct {
	Platform
	turn chan struct{} // depth 1
}

func (e earplugs) Dial() func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		return e.plug(virtual.Dial(ctx, addr))
	}
}

func (e earplugs) Listen() func(string) (net.Listener, error) {
	return func(addr string) (net.Listener, error) {
		l, err := virtual.Listen(addr)
		return pluggedListener{l, e}, err
	}
}

func (e earplugs) plug(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return pluggedConn{conn, e.turn}, nil
}

type pluggedListener struct {
	net.Listener
	earplugs earplugs
}

func (l pluggedListener) Accept() (net.Conn, error) { return l.earplugs.plug(l.Listener.Accept()) }

type pluggedConn struct {
	net.Conn
	turn chan struct{} // depth 1
}

func (c pluggedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.turn <- struct{}{}
	<-c.turn
	return n, err
}

// The follower's claims are applied, but it does not learn that. One caller goes on to the leader,
// and the other gives up.
func TestANodeThatIsCutOffSendsItsCallerOnAndLeavesItsGrantAlone(t *testing.T) {
	t.Parallel()
	virtual.Test(t, cutOffAFollower)
}

func cutOffAFollower(t *testing.T) {
	plugs := map[string]chan struct{}{"n1": make(chan struct{}, 1), "n2": make(chan struct{}, 1), "n3": make(chan struct{}, 1)}
	c := startCluster(t, 3, func(cfg *Config) { cfg.Platform = earplugs{onDisk(cfg.DataDir), plugs[cfg.NodeID]} })
	deaf := c.follower()
	node, other := c.nodes[deaf], (deaf+1)%3
	claim := func(key string) *fsm.Command { return claimOf(key, "attempt", time.Hour, fsm.OnLapse_BLOCK) }
	c.complete(deaf, "done", c.begin(deaf, claim("done"), 0, fsm.Code_GRANTED).Record.Fence, "response")
	if err := node.Barrier(within(t, testTimeout)); err != nil {
		t.Fatal(err)
	}

	plugs[node.cfg.NodeID] <- struct{}{}
	reconnect := sync.OnceFunc(func() { <-plugs[node.cfg.NodeID] })
	defer reconnect()
	var callers sync.WaitGroup
	movedOn := claim("moved-on")
	for _, command := range []*fsm.Command{movedOn, claim("given-up")} {
		callers.Go(func() {
			var f Failover
			if _, err := node.Begin(f.Context(t.Context()), command, 0); !errors.Is(err, ErrUnavailable) || !f.GaveUp() {
				t.Errorf("claim of %s: %v, gave up: %v", command.Key, err, f.GaveUp())
			}
		})
	}
	patient := make(chan error, 1)
	go func() {
		_, err := node.Begin(WithoutFailover(new(Failover).Context(t.Context())), claim("knows-no-other"), 0)
		patient <- err
	}()
	callers.Wait()
	if o, err := node.Begin(new(Failover).Context(t.Context()), claim("done"), 0); o.GetCode() != fsm.Code_REPLAY {
		t.Errorf("a retry at the node that is cut off: %v, %v", o, err)
	}
	grant := c.begin(other, claim("moved-on"), 0, fsm.Code_GRANTED)
	if !grant.Repeated || c.read(other, "given-up") == nil {
		t.Fatalf("the first claims were not applied: %v", grant)
	}

	reconnect()
	if err := <-patient; err != nil {
		t.Errorf("a caller that knows no other node: %v", err)
	}
	eventually.True(t, "the unused grant to be released", func() bool { return c.read(other, "given-up") == nil })
	eventually.True(t, "the node to be done with the used grant", func() bool { return node.committer.releaseUnused(movedOn.RequestId, movedOn.Place(nil)) })
	c.complete(other, "moved-on", grant.Record.Fence, "response")
}

func TestACommandDoesNotPollWhileThereIsNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cm := &committer{process: &process{context: t.Context()}, retries: shed.NewTurns(1)}
		changed, start := make(chan struct{}), time.Now()
		time.AfterFunc(time.Minute, func() { close(changed) })
		if err := cm.awaitNextTry(t.Context(), &fsm.Command{Kind: fsm.Kind_CREATE}, "", 0, changed); err != nil || time.Since(start) != time.Minute {
			t.Errorf("it tries again after %v (%v), but a leader is elected after a minute", time.Since(start), err)
		}
	})
}

func TestACommandThatWaitsForALeaderLearnsOfItsNodesRemoval(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.stop(1)
		c.stop(2)
		n := c.nodes[0]
		eventually.True(t, "no leader", func() bool { leader, _ := n.raft.leader.get(); return leader == "" })
		start := time.Now()
		time.AfterFunc(100*time.Millisecond, func() { n.noteRemoved(&peer.Refusal{By: "n2"}) })
		if _, err := n.Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_READ}); !errors.Is(err, ErrRemoved) || time.Since(start) > time.Second {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
	})
}
