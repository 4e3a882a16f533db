package cluster

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAStoreDropsErasedDataByItself(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, func(cfg *Config) { cfg.Profile = "wan" })
		secret := rand.Text()
		isStored := func() bool {
			files, _ := filepath.Glob(filepath.Join(c.dirs[0], "state", "*", "*.sst"))
			return slices.ContainsFunc(files, func(file string) bool {
				data, _ := os.ReadFile(file) // a compaction may have deleted it
				return bytes.Contains(data, []byte(secret[:12])) || bytes.Contains(data, []byte(secret[14:]))
			})
		}
		fence := c.begin(0, claimOf("k", "", time.Hour, fsm.OnLapse_BLOCK), 0, fsm.Code_GRANTED).Record.Fence
		c.complete(0, "k", fence, secret)
		c.restart(0)
		c.awaitReady()
		if _, err := c.nodes[0].Propose(t.Context(), &fsm.Command{Kind: fsm.Kind_ERASE, Namespace: "default", Key: "k", Fence: fence}); err != nil || !isStored() {
			t.Fatalf("the erase fails, or the text is not found in the store: %v", err)
		}
		time.Sleep(purgeInterval + time.Minute)
		if isStored() {
			t.Error("the store still has the text")
		}
	})
}
