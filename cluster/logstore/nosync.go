//go:build nosync && !wasip1

package logstore

import (
	"fmt"
	"os"

	"github.com/hashicorp/raft-wal/types"
)

// A binary with the build tag nosync acknowledges entries that a power cut
// loses. The test of power cuts must notice that, or it proves nothing. No flag
// or setting does the same.

func init() {
	fmt.Fprintln(os.Stderr, "onced: built with the tag nosync, for tests alone: a power cut loses what was acknowledged")
}

// syncData syncs nothing. Each file is still synced once when it is new, so that it survives a
// power cut.
func syncData(types.WritableFile) error { return nil }
