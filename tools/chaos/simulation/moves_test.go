package simulation

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// withFollower runs f in a new cluster of three. move restarts the follower at an address, which the cluster must store.
func withFollower(t *testing.T, f func(o *operator, leader, follower *host, move func(addr string))) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(Options{})
		if w.startCluster() {
			o, leader := newOperator(w), w.named(w.raftChecks.leading())
			follower := w.others(leader)[0]
			f(o, leader, follower, func(addr string) {
				o.restartAt(map[*host]string{follower: addr}, follower)
				w.await(addr+" is not stored", 20*time.Second, func() bool { return w.addressesStored(follower) })
			})
		}
		if w.violated() {
			t.Error(w.violations)
		}
		for _, h := range w.all() {
			h.kill()
		}
		w.running.Wait()
	})
}

func TestANodeHasMovedAndDoesNotKnowTheLeader(t *testing.T) {
	withFollower(t, func(o *operator, leader, follower *host, move func(string)) {
		follower.keepDown(byKill)
		added, node := o.startEmpty(nil), leader.up().node
		if err := node.AddNode(context.Background(), added.id, added.addr, true); err != nil {
			t.Error(err)
		}
		if err := node.Transfer(context.Background(), added.id); err != nil {
			t.Error(err)
		}
		follower.release()
		move("a:7000")
	})
}

func TestANodeHasMovedBackAndMissedItsFirstMove(t *testing.T) {
	withFollower(t, func(o *operator, _, follower *host, move func(string)) {
		move("a:7000") // an address that is not in the leader's --peers
		o.await("the cluster does not settle", time.Minute, o.settled)
		heal := o.net.add(&rule{to: follower.name, lose: 1})
		move("b:7000")
		follower.kill()
		heal()
		move("a:7000")
	})
}
