package simulation

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// startLasting returns a healthy cluster of three nodes, of which the leader is to be lost.
func startLasting(t *testing.T, seed uint64, h handicap) *lasting {
	w := newWorld(Options{Seed: seed})
	t.Cleanup(w.killAll)
	w.startCluster()
	l := w.newLasting(newDice(seed, 30), h, true)
	if l == nil {
		t.Fatal(w.violations)
	}
	return l
}

// Each second fault stands for a bug of the nodes, as the handicap does not allow for it.
func TestCreatesMustResumeAndGoOn(t *testing.T) {
	partition := func(l *lasting) { l.lose(l.survivors[0], partitioned) }
	slowDisks := func(l *lasting) { l.slowDisks(time.Second, nil, l.survivors...) }
	for name, c := range map[string]struct {
		fault func(*lasting)
		after time.Duration
		want  string
	}{
		"they never resume": {partition, 0, "no create succeeds"},
		"they stop again":   {partition, 8 * time.Second, "creates have resumed, but"},
		"they become slow":  {slowDisks, 8 * time.Second, "creates have resumed, but"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := startLasting(t, 1, handicap{profile: "lan"})
				l.lose(l.lost[0], dead)
				time.AfterFunc(c.after, func() { c.fault(l) })
				l.requireService(10 * time.Second)
				if !l.violated() || !strings.Contains(l.violations[0], c.want) {
					t.Errorf("violations: %q, want %q", l.violations, c.want)
				}
			})
		})
	}
}
