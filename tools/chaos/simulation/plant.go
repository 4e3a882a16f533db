package simulation

import (
	"context"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/fsm"
)

// Plant is a bug that can be planted in a run, to test the simulation itself: a run with the bug
// must report a violation.
type Plant string

// The bugs that can be planted.
const (
	// LyingDisk: the log reports syncs that did not happen.
	LyingDisk Plant = "lying-disk"
	// EarlyResponse: a completion is acknowledged before it is committed.
	EarlyResponse Plant = "early-answer"
	// AnyFence: a completion is accepted even with the fence (the number) of an older claim.
	AnyFence Plant = "any-fence"
	// NewIdentity: a repeated create runs again instead of being replayed.
	NewIdentity Plant = "new-identity"
	// ShortLease: a lease lasts half of its time.
	ShortLease Plant = "short-lease"
	// StaleRead: a consistent read is served from local state.
	StaleRead Plant = "stale-read"
)

// Plants are all bugs.
var Plants = []Plant{LyingDisk, EarlyResponse, AnyFence, NewIdentity, ShortLease, StaleRead}

// wrap puts the bug between the HTTP handlers and the node. LyingDisk is in the disk instead.
func (p Plant) wrap(n *cluster.Node) api.Cluster {
	switch p {
	case EarlyResponse, AnyFence, StaleRead:
		return buggyWrites{n, p}
	case NewIdentity, ShortLease:
		return buggyBegin{n, p}
	}
	return n
}

// buggyWrites is a node with the bug EarlyResponse, AnyFence or StaleRead.
type buggyWrites struct {
	*cluster.Node
	bug Plant
}

// Propose implements api.Cluster.
func (b buggyWrites) Propose(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	rec, err := b.Lookup(c.Namespace, c.Key)
	if err != nil || rec == nil {
		return b.Node.Propose(ctx, c)
	}
	switch {
	case b.bug == AnyFence && c.Kind == fsm.Kind_COMPLETE:
		c.Fence = rec.Fence
	case b.bug == EarlyResponse && c.Kind == fsm.Kind_COMPLETE && c.Fence == rec.Fence && rec.State == fsm.State_CLAIMED:
		rec.State, rec.Response, rec.CompletedAt = fsm.State_COMPLETED, c.Response, rec.CreatedAt
		// Respond as if it were committed, and commit in the background.
		later := context.WithoutCancel(ctx)
		go func() { _, _ = b.Node.Propose(later, c) }()
		return &fsm.Outcome{Code: fsm.Code_OK, Record: rec}, nil
	}
	return b.Node.Propose(ctx, c)
}

// ReadBarrier implements api.Cluster. A consistent read calls it to wait until the node has caught up.
func (b buggyWrites) ReadBarrier(ctx context.Context) error {
	if b.bug == StaleRead {
		return nil
	}
	return b.Node.ReadBarrier(ctx)
}

// buggyBegin is a node with the bug NewIdentity or ShortLease.
type buggyBegin struct {
	*cluster.Node
	bug Plant
}

// Replay implements api.Cluster. It finds no response, so that retries also go through Begin.
func (b buggyBegin) Replay(*fsm.Command) *fsm.Outcome { return nil }

// Begin implements api.Cluster.
func (b buggyBegin) Begin(ctx context.Context, c *fsm.Command, wait time.Duration) (*fsm.Outcome, error) {
	if b.bug == ShortLease && c.Kind == fsm.Kind_CLAIM {
		c.Lease /= 2
	}
	o, err := b.Node.Begin(ctx, c, wait)
	if b.bug == NewIdentity && c.Kind == fsm.Kind_CREATE && err == nil && o.Code == fsm.Code_REPLAY {
		// Run it again under another key.
		c.Key, c.RequestId, c.Uniques = c.Key+"-again", nil, nil
		return b.Node.Begin(ctx, c, wait)
	}
	return o, err
}
