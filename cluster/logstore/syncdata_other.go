//go:build !linux && !wasip1 && !nosync

package logstore

import "github.com/hashicorp/raft-wal/types"

// syncData syncs all of f. Only on Linux does it use fdatasync.
func syncData(f types.WritableFile) error { return f.Sync() }
