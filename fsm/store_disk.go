//go:build !wasip1

package fsm

import "github.com/onced/onced/fsm/store"

// Aliases for the store on disk. The simulation, which is built for wasip1, has no such store.
type (
	Pebble        = store.Pebble
	PebbleOptions = store.PebbleOptions
)

// OpenPebble opens the store in dir, or creates it.
func OpenPebble(dir string, o PebbleOptions) (*Pebble, error) { return store.OpenPebble(dir, o) }

// For the checks of a store that is not open. Package store describes them.

const ManifestMarker = store.ManifestMarker

func OpenDamaged(dir string) (*Pebble, error) { return store.OpenDamaged(dir) }
func CheckTables(dir string) error            { return store.CheckTables(dir) }
func CheckManifest(dir string) error          { return store.CheckManifest(dir) }
func IsEnvironmental(err error) bool          { return store.IsEnvironmental(err) }
