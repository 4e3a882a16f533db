package cluster

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestReadinessIsJudgedByTimeBehind(t *testing.T) {
	type word struct {
		after          time.Duration // since the last announcement
		leader, reader uint64        // what the leader and this node have applied then
	}
	steady := func(n int, every time.Duration, lag uint64) (words []word) {
		for i := range uint64(n) {
			words = append(words, word{every, 1000 + 100*i, 1000 + 100*i - lag})
		}
		return words
	}
	for _, tt := range []struct {
		name  string
		words []word
		then  time.Duration // between the last announcement and the check
		want  error
	}{
		{"nothing heard", nil, 0, errNotCaughtUp},
		{"at the leader's index", []word{{0, 7, 7}}, 0, nil},
		{"a log that is empty", []word{{0, 0, 0}}, 0, errNotCaughtUp},
		{"far behind", []word{{0, 1000, 7}, {100 * time.Millisecond, 1100, 20}}, 0, errNotCaughtUp},
		{"a little behind a leader that moves on", steady(1000, 100*time.Millisecond, 350), 0, nil},
		{"stuck since a second", append(steady(10, 100*time.Millisecond, 0), word{100 * time.Millisecond, 9000, 1900}, word{time.Second, 9100, 1900}), 0, nil},
		{"stuck for long", append(steady(10, 100*time.Millisecond, 0), word{100 * time.Millisecond, 9000, 1900}, word{9 * time.Second, 9100, 1900}), 2 * time.Second, errBehind},
		{"an election", steady(10, 100*time.Millisecond, 0), 5 * time.Second, nil},
		{"cut off, or removed", steady(10, 100*time.Millisecond, 0), maxLag + time.Second, errNoLeader},
		{"back, and far behind", append(steady(10, 100*time.Millisecond, 0), word{time.Minute, 90000, 1900}), 0, errNotCaughtUp},
		{"back, and caught up", append(steady(10, 100*time.Millisecond, 0), word{time.Minute, 90000, 1900}, word{time.Second, 90001, 90001}), 0, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				applied := uint64(0)
				r := readiness{applied: func() uint64 { return applied }}
				for _, w := range tt.words {
					time.Sleep(w.after)
					applied = w.reader
					r.setLeaderApplied(w.leader)
				}
				time.Sleep(tt.then)
				if err := r.err(); !errors.Is(err, tt.want) {
					t.Errorf("ready: %v, want %v", err, tt.want)
				}
			})
		})
	}
}
