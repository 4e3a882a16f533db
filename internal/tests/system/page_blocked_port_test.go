package system

import (
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

// n1 comes back listening on another port than its peers dial, so only its own connections work.
func TestANodeThatNobodyReachesSaysWhoClaimsToLead(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs a browser")
	}
	t.Parallel()
	c := startProcesses(t, 3)
	n1 := c.nodes[0]
	c.terminate(0)
	n1.Flags = []string{"--raft-addr", freeAddr(t), "--raft-advertise", n1.Raft}
	c.start(0)
	advice := "the Raft port of n1, " + n1.Raft
	eventually.True(t, "onced status to name the port", func() bool {
		_, _, err := operate(t, nil, "status", "--addr", n1.HTTP)
		return err != nil && strings.Contains(err.Error(), "claims to lead") && strings.Contains(err.Error(), advice)
	})
	b := browse(t, "http://"+n1.HTTP+"/ui/")
	b.await(ignoreDisks)
	b.await(`/^n1 has no leader, but n[23] claims to lead$/.test(at("now").textContent) && at("detail").textContent.includes("` + advice + `")`)
	b.await(`at("map").textContent.includes("claims to lead") && !/unreachable|down/.test(at("top").textContent)`)
	b.await(`describeChange({previous: "n2", lost: last.cluster.cluster_time}).startsWith("n1 stopped receiving heartbeats from n2 at ")`)
	b.looksRight("blocked-port")
	b.await(`last.cluster.findings = [], show(), at("now").textContent === "n1 has no leader"`) // until the next status arrives
}
