package cluster

import (
	"log/slog"
	"strings"
	"testing"
)

func TestTheLogIsNotKeptOnADiskThatMightFillUp(t *testing.T) {
	for free, want := range map[*int64]bool{nil: true, new(int64(roomForLog)): true, new(int64(roomForLog - 1)): false} {
		var log strings.Builder
		_, needed := neededIfRoom(func() (uint64, bool) { return 7, true }, free, slog.New(slog.NewTextHandler(&log, nil)))
		if needed != want || (log.Len() == 0) != want {
			t.Errorf("the entries are kept: %t, want %t, and the log has %q", needed, want, &log)
		}
	}
}
