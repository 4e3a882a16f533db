package system

import (
	"os"
	"path/filepath"
	"testing"
)

func TestAClusterWithRaftBoltDBSurvivesAFailoverAndARestart(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3, "--log-store", "bolt")
	for _, p := range c.nodes {
		if _, err := os.Stat(filepath.Join(p.Dir, "raft", "log.db")); err != nil {
			t.Fatalf("raft-boltdb does not keep the log: %v", err)
		}
	}
	leader := c.leader()
	l := c.load(4, c.others(leader)...)
	l.awaitMore(20)
	c.kill(leader)
	l.awaitMore(20)
	l.end()
	l.noFailures()
	for _, i := range c.others(leader) {
		c.kill(i)
	}
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	l.allStand()
	c.agree()
}
