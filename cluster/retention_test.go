package cluster

import (
	"log/slog"
	"strings"
	"testing"
)

func TestTheLogIsKeptForAFollowerUnlessTheDiskMightFillUp(t *testing.T) {
	const MiB, GiB = int64(1 << 20), int64(1 << 30)
	for _, tt := range []struct {
		name  string
		grown int64
		free  *int64
		kept  bool
	}{
		{"a small log on a small disk", 10 * MiB, new(GiB), true},
		{"a nearly full disk", 10 * MiB, new(295 * MiB), false},
		{"a large log on a small disk", GiB, new(4 * GiB), false},
		{"a huge log on a large disk", 50 * GiB, new(5 * GiB), true},
		{"an unknown disk", 50 * GiB, nil, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var log strings.Builder
			sending := false
			r := retention{neededFrom: func() (uint64, bool) { return 7, sending }, log: slog.New(slog.NewTextHandler(&log, nil))}
			const earlier = 100 * GiB // these entries are gone, and do not count
			if _, kept := r.keepFrom(earlier, tt.free); kept {
				t.Error("entries are kept although no snapshot is sent")
			}
			sending = true
			r.keepFrom(earlier+tt.grown/2, nil) // the growth counts from the last usual trim, not from this one
			if index, kept := r.keepFrom(earlier+tt.grown, tt.free); kept != tt.kept || kept && index != 7 || (log.Len() == 0) != tt.kept {
				t.Errorf("the entries from %d are kept: %t, want %t, and the log has %q", index, kept, tt.kept, &log)
			}
		})
	}
}
