//go:build !linux && !wasip1 && !nosync

package logstore

import "github.com/hashicorp/raft-wal/types"

// syncData syncs all of f, as only Linux has fdatasync.
func syncData(f types.WritableFile) error { return f.Sync() }
