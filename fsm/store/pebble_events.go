//go:build !wasip1

package store

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// pebbleEvents receives Pebble's log lines and events. The first error after which the store cannot
// continue is reported to onFatal, and the process should end.
type pebbleEvents struct {
	log     *slog.Logger
	onFatal func(error)
	once    sync.Once
	// halted is set once Fatalf has blocked a goroutine permanently. OpenPebble must not wait for
	// that goroutine, so it gets the first error through haltReason.
	halted     atomic.Bool
	haltReason chan error
	failed     chan struct{} // closed when onFatal is called: Sync stops waiting

	onDamage    func(error) // see PebbleOptions.OnDamage
	compactions *compactions
	stuck       atomic.Pointer[error] // the last damage that a compaction has met, until a scrub finds none
}

func (e *pebbleEvents) listener() *pebble.EventListener {
	return &pebble.EventListener{
		DataCorruption: func(i pebble.DataCorruptionInfo) {
			if e.onDamage == nil {
				e.fatal(corruptFile(i))
			} else {
				e.onDamage(corruptFile(i))
			}
		},
		CompactionEnd: func(i pebble.CompactionInfo) {
			if err := storeError("compact store", i.Err); IsDamage(err) && e.onDamage != nil {
				e.compactions.failed.Store(true)
				e.stuck.Store(&err)
				e.onDamage(err)
			}
		},
		// Pebble retries a failed flush or compaction at once, and for ever. Until it succeeds,
		// nothing more becomes durable.
		BackgroundError: func(err error) {
			if err = storeError("store cannot write out its data", err); !IsDamage(err) || e.stuck.Load() == nil {
				e.fatal(err)
			}
		},
	}
}

func corruptFile(i pebble.DataCorruptionInfo) error {
	return fmt.Errorf("store file %s: %w: %w", i.Path, ErrCorrupt, i.Details)
}

// maxStuck is how many flushes may pile up behind a compaction that meets damage. At 24, Pebble would block
// all writes (L0StopWritesThreshold).
const maxStuck = 16

// checkStuck returns the damage that keeps the store from taking more writes, or nil.
func (p *Pebble) checkStuck() error {
	if damage := p.events.stuck.Load(); damage != nil && p.db.Metrics().Levels[0].Sublevels >= maxStuck {
		return *damage
	}
	return nil
}

// fatal reports the first failure to the owner of the store.
func (e *pebbleEvents) fatal(err error) {
	e.once.Do(func() {
		close(e.failed)
		if e.onFatal == nil {
			panic(err)
		}
		e.onFatal(err)
	})
}

// Infof drops the line: Pebble logs each flush and compaction.
func (e *pebbleEvents) Infof(string, ...any) {}

func (e *pebbleEvents) Errorf(format string, args ...any) {
	e.log.Error("store", "error", fmt.Sprintf(format, args...))
}

// Fatalf reports the failure and never returns. Pebble relies on that: from here on its state in
// memory and on disk may differ. It does not exit either, so that the owner can log the reason and
// end the process in its own way. Until then the goroutine is blocked, with all locks that it
// holds.
func (e *pebbleEvents) Fatalf(format string, args ...any) {
	e.halted.Store(true)
	err := fmt.Errorf("store failed: "+format, args...)
	select {
	case e.haltReason <- err:
	default:
	}
	e.fatal(err)
	select {}
}
