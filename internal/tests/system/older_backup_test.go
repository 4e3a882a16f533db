package system

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/released"
)

func TestTheManualOpensTheBackupOfEachFormat(t *testing.T) {
	t.Parallel()
	restore, serve := blockOf(t, "older-releases.md", "onced restore"), blockOf(t, "older-releases.md", "onced serve")
	for _, release := range released.Milestones() {
		t.Run(release.Version, func(t *testing.T) {
			backup := released.DataOf(t, release.Version).Backup(t)
			m := newTerminal(t, "bash", nil)
			if err := os.WriteFile(filepath.Join(m.dir, "old.backup"), backup, 0o600); err != nil {
				t.Fatal(err)
			}
			m.succeeds(restore)

			addr := freeAddr(t)
			m.succeeds(fmt.Sprintf(`ONCED_HTTP_ADDR=%s ONCED_RAFT_ADDR=%s %s >log 2>&1 &
trap 'kill $! && wait' EXIT
export ONCED_ADDR=%[1]s
onced status --wait %[4]s && onced resource list >resources`, addr, freeAddr(t), strings.TrimSpace(serve), patience))
			if !strings.Contains(m.file("resources"), `"data"`) {
				t.Errorf("the node lists no resource. Its log:\n%s", m.file("log"))
			}
		})
	}
}
