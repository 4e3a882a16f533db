package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"
)

// process is what all parts of a node share: its settings, its log and metrics, and its goroutines.
// No field is assigned after newProcess.
type process struct {
	cfg      Config
	log      *slog.Logger
	met      *metrics
	context  context.Context // ends at the beginning of Close
	cancel   context.CancelFunc
	draining context.Context // ends at the beginning of Drain or Close: requests no longer wait for a key
	drain    context.CancelFunc
	fatal    chan error // depth 1: the first error after which this node must stop

	spawning sync.Mutex // keeps spawn from adding to spawned once Close waits for it
	spawned  sync.WaitGroup
}

func newProcess(cfg Config) *process {
	p := &process{cfg: cfg, log: cfg.Log.With("node", cfg.NodeID), met: newMetrics(), fatal: make(chan error, 1)}
	p.context, p.cancel = context.WithCancel(context.Background())
	p.draining, p.drain = context.WithCancel(p.context)
	return p
}

// spawn runs f in a goroutine that Close waits for. Once Close was called, spawn does nothing.
func (p *process) spawn(f func()) {
	p.spawning.Lock()
	defer p.spawning.Unlock()
	if p.context.Err() == nil {
		p.spawned.Go(f)
	}
}

// repeat calls f in the background, at once and then at this interval, until the node stops.
func (p *process) repeat(interval time.Duration, f func()) {
	p.spawn(func() {
		for range every(p.context, interval) {
			f()
		}
	})
}

// fail reports an error after which this node must stop. The other nodes continue the service.
func (p *process) fail(err error) {
	p.drain() // first, so that the node is not ready once err can be read
	select {
	case p.fatal <- err:
	default:
	}
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// backOff waits before the next try: 5 to 20 ms at first, and later up to 16 times as long, because
// each try may cost the leader a message, and the log an entry. The random part keeps the nodes
// from trying at the same moment. The wait ends early when changed is closed. After an error the
// caller must give up.
func (p *process) backOff(ctx context.Context, tries int, changed <-chan struct{}) error {
	return p.await(ctx, time.After((5*time.Millisecond+rand.N(15*time.Millisecond))<<min(tries, 4)), changed)
}

// await waits for timer or changed, either of which may be nil. After an error the caller must give up.
func (p *process) await(ctx context.Context, timer <-chan time.Time, changed <-chan struct{}) error {
	select {
	case <-timer:
	case <-changed:
	case <-ctx.Done():
	case <-p.context.Done():
	}
	return cmp.Or(ctx.Err(), p.context.Err())
}

// every repeats the body of a loop: at once, and then at this interval, until ctx ends.
//
//	for range every(ctx, time.Second) { … }
func every(ctx context.Context, interval time.Duration) func(yield func() bool) {
	return func(yield func() bool) {
		tick := time.Tick(interval)
		for ctx.Err() == nil && yield() {
			select {
			case <-tick:
			case <-ctx.Done():
			}
		}
	}
}

// signal wakes the goroutine that reads ch. ch buffers one signal.
func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// watchFiles stops the node if one of its files is removed, as by a cleaner of temporary files or by a
// deployment. Writes to an open file succeed after its removal, so the node would otherwise go on
// acknowledging entries that a restart loses.
func (p *process) watchFiles() {
	var seen []string // the files that were there at the last check
	check := func() {
		var present []string
		for _, path := range p.cfg.Platform.Files() {
			if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
				present = append(present, path)
			} else if slices.Contains(seen, path) && slices.Contains(p.cfg.Platform.Files(), path) { // the log may just have dropped it
				p.fail(fmt.Errorf("%s was removed while the node ran, so its writes are no longer durable: keep cleaners and deployments away from the data directory, and replace this node, or if it was the only one, see \"No store is intact\" in docs/runbook.md", path))
			}
		}
		seen = present
	}
	check() // before the first request
	p.repeat(time.Second, check)
}
