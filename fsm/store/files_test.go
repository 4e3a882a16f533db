//go:build !wasip1

package store

import (
	"errors"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// A power cut may keep any of the unsynced changes to a directory. So before each step, the markers that a table
// needs must be both synced and not removed, and every marker must name a synced MANIFEST.
func TestNoPowerCutLeavesTablesWithoutMarkers(t *testing.T) {
	disk := vfs.NewCrashableMem()
	watched := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpFileSync {
			return nil // the most is unsynced just before a sync
		}
		now, _ := disk.List("db")
		synced, _ := disk.CrashClone(vfs.CrashCloneCfg{}).List("db")
		hasTables := slices.ContainsFunc(now, func(name string) bool { return path.Ext(name) == ".sst" })
		for _, prefix := range []string{"marker.manifest.", "marker.format-version."} {
			isSafe := func(name string) bool { return strings.HasPrefix(name, prefix) && slices.Contains(synced, name) }
			if hasTables && !slices.ContainsFunc(now, isSafe) {
				t.Errorf("%s* may be lost: of %q, only %q are synced", prefix, now, synced)
			}
		}
		for _, name := range now {
			if strings.HasPrefix(name, "marker.manifest.") && !slices.Contains(synced, path.Ext(name)[1:]) {
				t.Errorf("%s may be left without its MANIFEST", name)
			}
		}
		return nil
	}))
	for _, key := range []string{"r1", "r2", "r3"} { // each start begins a MANIFEST
		p, err := OpenPebble("db", PebbleOptions{FS: watched})
		check(t, err)
		fill(t, p, key, "value")
		check(t, errors.Join(p.Sync(), p.Close()))
	}
}
