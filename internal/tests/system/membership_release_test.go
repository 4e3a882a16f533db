package system

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/released"
)

// TestTheNodesOfAMixedClusterAreChanged follows the runbook in a cluster of the last release and the current version.
// The node that is added, replaced, moved or removed never runs the leader's version.
func TestTheNodesOfAMixedClusterAreChanged(t *testing.T) {
	t.Parallel()
	released.Need(t)
	last := ofRelease(released.Last())
	t.Run("old leader", func(t *testing.T) { changeNodes(t, last, binary) })
	t.Run("new leader", func(t *testing.T) { changeNodes(t, binary, last) })
}

func changeNodes(t *testing.T, leading, other func() (string, error)) {
	const n1, n2, n3, n4 = 0, 1, 2, 3
	c := &mixedCluster{processes: newProcesses(t, 4), members: []int{n1, n2, n3}, keys: kept{}}
	c.startMember(n1, leading)
	c.startMember(n2, other)
	c.startMember(n3, leading)
	c.check("the first start")

	c.leads(n1)
	c.add(n4, other)
	c.check("an addition")

	c.leads(n1)
	c.kill(n2)
	c.remove(n2)
	c.nodes[n2].Dir = t.TempDir()
	c.add(n2, other)
	c.check("a replacement")

	c.leads(n1)
	c.mustTerminate(n4)
	c.nodes[n4].Raft = freeAddr(t)
	c.startMember(n4, other)
	c.check("a move")

	c.leads(n1)
	c.leads(n2)
	c.check("a transfer")

	c.leads(n1)
	c.kill(n1) // the next leader needs all three votes, so some are of the other version
	c.leader()
	c.startMember(n1, leading)
	c.check("a failover")

	c.leads(n1)
	c.mustTerminate(n4)
	c.remove(n4)
	c.check("a removal")

	for _, i := range c.members {
		c.kill(i)
	}
	c.startMember(n1, other)
	c.startMember(n2, leading)
	c.startMember(n3, other)
	c.check("each node has started on the votes and the log of the other version")
}

// mixedCluster is a cluster whose nodes change. Its commands go to n1.
type mixedCluster struct {
	*processes
	members []int // indexes of the nodes that are in the cluster
	keys    kept
}

// startMember starts node i with the current addresses of all members.
func (c *mixedCluster) startMember(i int, program func() (string, error)) {
	c.t.Helper()
	var members process.Cluster
	for _, member := range c.members {
		members = append(members, c.nodes[member])
	}
	c.binary = program
	c.run(c.nodes[i], "--peers", members.Peers())
}

// add starts node i, whose data directory is empty, and adds it as a voter.
func (c *mixedCluster) add(i int, program func() (string, error)) {
	c.t.Helper()
	p := c.nodes[i]
	logged := len(p.Log.String())
	c.binary = program
	c.run(p, "--join", c.nodes[0].Raft)
	eventually.True(c.t, p.ID+" to wait", func() bool { return strings.Contains(p.Log.String()[logged:], "onced node add "+p.ID) })
	c.must("node", "add", p.ID, p.Raft)
	c.members = append(c.members, i)
}

func (c *mixedCluster) remove(i int) {
	c.t.Helper()
	c.must("node", "remove", c.nodes[i].ID)
	c.members = slices.DeleteFunc(c.members, func(member int) bool { return member == i })
}

// check waits until every member reports the change. Then each stores a new key, and replays all keys so far.
func (c *mixedCluster) check(after string) {
	c.t.Helper()
	c.t.Log("check the cluster after", after)
	for _, i := range c.members {
		if err := eventually.NoError(func() error { return c.reportsMembers(i) }); err != nil {
			c.t.Fatal(err)
		}
	}
	for _, i := range c.members {
		key := fmt.Sprint("key-", len(c.keys))
		c.keys[key] = told{`1`, c.mustCreate(i, key, `1`)}
	}
	c.keys.stand(c.processes, c.members...)
	c.agree()
}

// reportsMembers returns an error unless the status of node i has a leader, and exactly the members: as healthy voters
// at their plain addresses, without the id that the current version adds for Raft (raftfix.WithIDs).
func (c *mixedCluster) reportsMembers(i int) error {
	_, body, err := c.get(i, "/v1/cluster")
	if err != nil {
		return err
	}
	var s cluster.ClusterStatus
	if err := json.Unmarshal(body, &s); err != nil {
		return err
	}
	want, got := map[string]string{}, map[string]string{}
	for _, member := range c.members {
		want[c.nodes[member].ID] = c.nodes[member].Raft
	}
	for _, n := range s.Nodes {
		if n.Voter && n.Healthy {
			got[n.ID] = n.RaftAddr
		}
	}
	if len(s.Nodes) != len(want) || !maps.Equal(got, want) || want[s.Leader] == "" {
		return fmt.Errorf("%s reports %s, want a leader and the healthy voters %v", c.nodes[i].ID, body, want)
	}
	return nil
}
