package raftfix

import (
	"context"
	"errors"
	"testing"
)

// stuck is a future that raft never completes (hashicorp/raft#498).
type stuck chan struct{}

func (s stuck) Error() error { <-s; return nil }

func TestAFutureThatNeverCompletesHoldsNobody(t *testing.T) {
	f := stuck(make(chan struct{}))
	defer close(f)
	stopped := make(chan struct{})
	close(stopped)
	if err := Await(t.Context(), f, stopped); !errors.Is(err, ErrStopped) {
		t.Errorf("await: %v, want %v", err, ErrStopped)
	}
	ctx, giveUp := context.WithCancel(t.Context())
	giveUp()
	if err := Await(ctx, f, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("await: %v, want %v", err, context.Canceled)
	}
}
