package cluster

import (
	"context"
	"time"

	"github.com/onced/onced/fsm"
)

// purgeInterval is how long erased data may wait for its removal from the store's files. A purge rewrites
// each file once, however many of its keys were erased, so a longer interval saves work.
const purgeInterval = 30 * time.Minute

// purge runs when the node starts, and then every purgeInterval.
func (n *Node) purge() {
	if err := n.state.Purge(n.context); err != nil && n.context.Err() == nil {
		n.log.Warn("erased data is still in the store's files, and its removal is tried again", "in", purgeInterval, "error", err)
	}
}

// purgeForBackup removes erased data now. That can take minutes, so it reports to progress every second.
func (n *Node) purgeForBackup(ctx context.Context, progress fsm.Progress) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.context, cancel)()
	done := make(chan error, 1)
	go func() { done <- n.state.Purge(ctx) }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(time.Second):
			if err := progress.Report(0); err != nil {
				return err
			}
		}
	}
}
