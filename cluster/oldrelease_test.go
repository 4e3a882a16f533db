package cluster

import (
	"strings"
	"testing"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestWhichReleasesAreTooOld(t *testing.T) {
	for version, want := range map[string]bool{"0.3.0": true, "0.9.0": true, "0.17.4": true, "0.18.0": false, "0.100.0": false, "1.2.0": false, "": false} {
		if got := status.TooOld(version); got != want {
			t.Errorf("%q is too old: %t", version, got)
		}
	}
}

func TestANodeIsNotReadyWhileItsLeaderIsTooOld(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		versions := map[string]string{"n1": "0.19.0", "n2": "0.18.0", "n3": "0.19.0"}
		c := startCluster(t, 3, func(cfg *Config) { cfg.Version = versions[cfg.NodeID] })
		c.transferTo(1)
		c.awaitReady()

		versions["n3"] = "0.17.0"
		c.restart(2)
		c.awaitReady() // n3 only follows
		c.transferTo(2)
		eventually.True(t, "n1 to name the leader and the step", func() bool {
			err := c.nodes[0].Ready()
			return err != nil && strings.Contains(err.Error(), "the leader, n3, runs release 0.17.0, and "+status.UpgradeStep)
		})

		versions["n3"] = "0.18.0"
		c.restart(2)
		c.transferTo(2)
		c.awaitReady()
	})
}
