package holder

import (
	"context"
	"sync"
	"time"
)

// Tasks are the background goroutines of one owner. Close ends them, and waits for them.
type Tasks struct {
	// Context ends when Close is called.
	Context context.Context
	// draining ends when Drain is called. Tasks that only wait can stop then.
	draining context.Context

	cancel, beginDrain context.CancelFunc

	mu      sync.Mutex
	running int
	closing bool          // Close or Drain was called
	ended   chan struct{} // closed once closing is set and nothing runs. Then nothing may begin
}

func NewTasks() *Tasks {
	t := &Tasks{ended: make(chan struct{})}
	t.draining, t.beginDrain = context.WithCancel(context.Background())
	t.Context, t.cancel = context.WithCancel(context.Background())
	return t
}

// Begin counts the caller as a task, so Close and Drain wait until it calls End. It returns false
// after Close, and after Drain has succeeded: then do not call End.
func (t *Tasks) Begin() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	drained := t.closing && t.running == 0
	open := t.Context.Err() == nil && !drained
	if open {
		t.running++
	}
	return open
}

// End ends a task that Begin has counted.
func (t *Tasks) End() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running--; t.closing && t.running == 0 {
		close(t.ended)
	}
}

// Go runs f in a goroutine. After Close it does nothing, and returns false.
func (t *Tasks) Go(f func()) bool {
	if !t.Begin() {
		return false
	}
	go func() {
		defer t.End()
		f()
	}()
	return true
}

// Close ends Context, and waits for the goroutines.
func (t *Tasks) Close() {
	t.cancel()
	_ = t.Drain(context.Background()) // that context never ends
}

// Drain waits until the goroutines have ended by themselves, or until ctx ends. New ones may begin
// as long as others run.
func (t *Tasks) Drain(ctx context.Context) error {
	t.beginDrain()
	t.mu.Lock()
	idle := t.running == 0
	if idle && !t.closing {
		close(t.ended)
	}
	t.closing = true
	t.mu.Unlock()
	if idle {
		return nil
	}
	select {
	case <-t.ended:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
