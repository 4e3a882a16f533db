package cluster

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/cluster/rpc"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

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
			release := &fsm.Command{Kind: fsm.Kind_RELEASE, Namespace: "default", Key: key, Fence: fence, Unanswered: true}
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
		{"granted to the attempt again", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_CLAIMED, RequestId: own, Answered: true}}, false},
		{"failed", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_UNKNOWN, RequestId: own, Failed: true}}, false},
		{"completed", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_COMPLETED, RequestId: own}}, false},
		{"another's", &fsm.Outcome{Code: fsm.Code_OK, Record: &fsm.Record{State: fsm.State_CLAIMED, RequestId: []byte("another's")}}, false},
		{"absent", &fsm.Outcome{Code: fsm.Code_NOT_FOUND}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			answers := []rpc.Result{{Verdict: rpc.Applied, Outcome: c.outcome}}
			if c.release {
				answers = append(answers, rpc.Result{Verdict: rpc.Applied, Outcome: &fsm.Outcome{Code: fsm.Code_OK}})
			}
			n, sent := scriptedLeader(t, results(answers...)...)
			ended := n.committer.releaseUnused(own, fsm.Key{Namespace: "default", Key: "k"})
			commands := sent()
			if ended == c.release || len(commands) != len(answers) {
				t.Fatalf("%s: %d commands were sent, and it ended: %v", c.name, len(commands), ended)
			}
			if !c.release {
				return
			}
			release := new(fsm.Command)
			if err := release.UnmarshalVT(commands[1]); err != nil || release.Kind != fsm.Kind_RELEASE || release.Fence != 3 || !release.Unanswered {
				t.Errorf("%s: what follows the read is %v (%v)", c.name, release, err)
			}
		})
	}
}

func TestAGrantThatTheSameAttemptHoldsIsNotReleasedUnderIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		unanswered := claimOf("k", "A", time.Minute, fsm.OnLapse_RETRY)
		c.propose(0, unanswered, fsm.Code_GRANTED)
		held := c.begin(1, claimOf("k", "A", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_GRANTED)
		c.nodes[0].committer.abandon(unanswered, &unavailable{maybeApplied: true})
		for range 20 {
			time.Sleep(10 * time.Millisecond) // for the release, which runs in the background
			c.begin(2, claimOf("k", "B", time.Minute, fsm.OnLapse_RETRY), 0, fsm.Code_IN_FLIGHT)
		}
		c.complete(1, "k", held.Record.Fence, "by A")
	})
}
