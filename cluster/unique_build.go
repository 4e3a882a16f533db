package cluster

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/onced/onced/fsm"
)

// stepTime ends a step of a build early. Every node reads the step's resources again, and later entries wait for that.
const stepTime = 20 * time.Millisecond

// keepIndexing builds and removes the indexes of unique fields (fsm/unique_step.go), while this node leads. The
// fields take turns. On an idle cluster one step follows the other. While keys arrive, the steps get a quarter of the time.
func (d *duties) keepIndexing(ctx context.Context) {
	for pause := time.Duration(0); sleep(ctx, pause); {
		startedAt, meta := time.Now(), d.state.Meta()
		pause = checkInterval
		moved := false
		for _, f := range meta.UniqueFields {
			waitsForSpace := f.Enforced() && d.quota.full.Load()
			if len(f.Cursor) > 0 && meta.Bound() && !waitsForSpace && d.step(ctx, f.Name) {
				moved = true
			}
		}
		switch {
		case !moved:
		case d.state.Meta().Fence == meta.Fence: // each new key takes one fencing token
			pause = 0
			runtime.Gosched() // with a fast disk, nothing in this loop blocks (package yield)
		default:
			pause = min(3*time.Since(startedAt), maxSweepPause)
		}
	}
}

// step commits the next step of a field, and reports whether it was applied.
func (d *duties) step(ctx context.Context, field string) bool {
	c, err := d.state.Read(func(m *fsm.Machine) (*fsm.Command, error) {
		return m.NextUniqueStep(field, fsm.StepReader{Size: d.cfg.UniqueStep, TimeIsUp: newStepTimer(), ValuesOf: d.valuesToIndex})
	})
	if err != nil {
		if _, ok := d.indexingLogs.Allow(time.Now()); ok {
			d.log.Error("the build of a unique field cannot continue", "field", field, "err", err)
		}
		return false
	}
	if c == nil {
		return false
	}
	if o, err := d.committer.apply(ctx, c); err != nil || o.Code != fsm.Code_OK {
		return false
	}
	d.logStep(field)
	return true
}

// valuesToIndex returns the values of a resource in one field. If they are more than a create may have, the limit applies
// to all fields together, because a delete removes all values in one log entry: 200,000 would stall every node for seconds.
func (d *duties) valuesToIndex(r *fsm.Resource, field string) ([]*fsm.Unique, error) {
	fields := UniqueFields{Meta: d.state.Meta()}
	uniques, err := fields.StoredValuesOf(r, field)
	if len(uniques) > fsm.MaxUniques {
		_, err = fields.StoredValuesOf(r, fields.Names()...)
	}
	return uniques, err
}

// newStepTimer returns the TimeIsUp of one step. Its time starts after the first resource, because opening the
// scan seeks in every generation of the store. With 1,600 generations, that alone takes stepTime.
func newStepTimer() func() bool {
	startedAt := sync.OnceValue(time.Now)
	return func() bool { return time.Since(startedAt()) >= stepTime }
}

// logStep logs the end of the work on a field.
func (d *duties) logStep(field string) {
	f := d.state.Meta().UniqueField(field)
	switch resource, stuck := f.StuckAt(); {
	case stuck:
		d.log.Error("the build of a unique field is stuck at a resource with too many values, or with several in two parts of the field: delete that resource, or remove the field",
			"field", field, "namespace", resource.LoggedNamespace(), "resource", resource.Key, "limit", fsm.MaxIndexedValues)
	case f == nil:
		d.log.Info("a unique field is removed", "field", field)
	case f.State == fsm.UniqueState_COMPLETE_INDEX:
		d.log.Info("a unique field is complete", "field", field, "duplicates", f.Duplicates)
	}
}
