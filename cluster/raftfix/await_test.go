package raftfix

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// After its shutdown, raft still queues about every second VerifyLeader, and never responds to it.
// Package synctest fails the test if a goroutine stays.
func TestAwaitLeavesNoGoroutineBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, store := raft.DefaultConfig(), raft.NewInmemStore()
		c.LocalID, c.LogOutput = "n1", io.Discard
		_, transport := raft.NewInmemTransport("n1")
		r, err := raft.NewRaft(c, new(raft.MockFSM), store, store, raft.NewInmemSnapshotStore(), transport)
		if err == nil {
			err = r.Shutdown().Error()
		}
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for range 32 {
			if Await(ctx, r.VerifyLeader(), nil) == nil {
				t.Error("a stopped node is the leader")
			}
		}
	})
}
