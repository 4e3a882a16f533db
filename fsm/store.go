package fsm

import "github.com/onced/onced/fsm/store"

// The state of a machine is in a store.Store. These are aliases for types of that package.
type (
	Store = store.Store
	Batch = store.Batch
	Pair  = store.Pair
	Mem   = store.Mem
)

// ErrCorrupt marks bytes that are not what was once written.
var ErrCorrupt = store.ErrCorrupt

// NewMem returns an empty store in memory.
func NewMem() *Mem { return store.NewMem() }
