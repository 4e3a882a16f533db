package simulation

import (
	"fmt"
	"testing"
	"testing/synctest"
)

func TestASurvivorThatIsFarBehindCatchesUp(t *testing.T) {
	slowDisk := handicap{profile: "lan", sync: maxSync, slowHosts: 1}
	distant := handicap{profile: "wan", roundTrip: maxRoundTrip["wan"], oneIsFar: true}
	for _, c := range []struct {
		handicap    handicap
		lag         lag
		losesLeader bool
	}{
		{slowDisk, lag{cause: wasSlow, entries: mostLag}, true},
		{distant, lag{cause: wasPartitioned, entries: mostLag}, false},
		{distant, lag{cause: wasDown, entries: 400, trimmed: true, losesSnapshots: true}, true},
	} {
		t.Run(fmt.Sprint(c.lag), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(Options{Seed: 1})
				t.Cleanup(w.killAll)
				c.lag.configure(&w.setup)
				w.startCluster()
				l := w.newLasting(newDice(1, 30), c.handicap, c.losesLeader)
				if l == nil {
					t.Fatal(w.violations)
				}
				h := l.leaveBehind(c.lag)
				l.slowDown()
				l.lose(l.lost[0], dead)
				h.comeBack()
				l.requireCatchUp(h)
				l.requireService(l.createLimit())
				if l.violated() {
					t.Fatal(l.violations)
				}
				if got := l.raftChecks.installs > 0; got != c.lag.trimmed {
					t.Errorf("%d snapshots were sent", l.raftChecks.installs)
				}
			})
		})
	}
}
