package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// A new leader may know of a change of nodes that a follower has yet to apply. Then it refuses
// the follower's connections for commands.
func TestALeaderThatRefusesAnOutdatedFollowerIsNotDead(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.inOneTerm(func(leader int) error {
			f := c.nodes[c.follower()]
			cluster, nodes := f.peers.Roster()
			const index = 1000 // later than every table that a node has
			f.peers.SetNodes(cluster, replaced(nodes, c.peers[leader].ID), index+1)
			defer f.peers.SetNodes(cluster, nodes, index+3)
			c.nodes[leader].peers.SetNodes(cluster, nodes, index+2)
			if _, err := f.peers.DialCommands(t.Context(), c.peers[leader].ID); err == nil || !strings.Contains(err.Error(), "has yet to learn") {
				return fmt.Errorf("the leader responds to an outdated follower with %v", err)
			}
			if f.elections.isDead(c.peers[leader].ID) {
				return errors.New("a leader that refuses an outdated follower counts as dead")
			}
			return nil
		})
	})
}

// replaced returns the nodes as they were when id had another data directory.
func replaced(nodes []*fsm.Node, id string) (former []*fsm.Node) {
	for _, m := range nodes {
		if m.Id == id {
			m = &fsm.Node{Id: id, RaftAddr: m.RaftAddr, Incarnation: bytes.Repeat([]byte{7}, 16), Voter: m.Voter}
		}
		former = append(former, m)
	}
	return former
}

// With this profile, raft alone would miss a leader after 2 s at the earliest.
func TestADeadLeaderIsReplacedBeforeRaftMissesIt(t *testing.T) {
	for _, secure := range []bool{false, true} {
		t.Run(map[bool]string{false: "in plain text", true: "with TLS"}[secure], func(t *testing.T) {
			t.Parallel()
			virtual.Test(t, func(t *testing.T) {
				file := filepath.Join(t.TempDir(), "onced.pem")
				if made, err := cert.New(time.Now()); err != nil {
					t.Fatal(err)
				} else if err := made.Create(file); err != nil {
					t.Fatal(err)
				}
				certificates := func(cfg *Config) {
					if !secure {
						return
					}
					k, err := cert.Open(cert.Config{File: file, Node: cfg.NodeID, Log: slog.New(slog.DiscardHandler)})
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(k.Close)
					cfg.Certificates = k
				}
				c := startCluster(t, 3, func(cfg *Config) {
					cfg.Profile = "wan"
					certificates(cfg)
				})
				learner := c.config(0) // it has no vote, and must not lead
				learner.NodeID, learner.DataDir, learner.RaftAddr, learner.Join, learner.Peers = "n4", t.TempDir(), virtual.Addr(t), c.peers[0].Addr, nil
				certificates(&learner)
				n4, err := openNode(t.Context(), learner)
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { n4.Close() })
				if err := c.nodes[0].AddNode(t.Context(), "n4", learner.RaftAddr, false); err != nil {
					t.Fatal(err)
				}
				old, died := c.leader(), time.Now()
				c.stop(old)
				c.leader()
				if took := time.Since(died); took >= TimeoutsOf("wan").Heartbeat {
					t.Errorf("no other node led for %v", took)
				}
				c.start(old)
				c.awaitReady()
			})
		})
	}
}

func TestElectionsGetTheTimeThatTheDiskNeeds(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		n := startCluster(t, 1, nil).nodes[0]
		for sync, want := range map[time.Duration]time.Duration{2 * time.Millisecond: 400 * time.Millisecond, time.Second: 4400 * time.Millisecond, time.Minute: 10400 * time.Millisecond} {
			eventually.True(t, fmt.Sprint("a timeout of ", want), func() bool { // a real write may come in between
				n.health.noteSync(sync)
				return n.raft.ReloadableConfig().ElectionTimeout == want
			})
		}
	})
}

func TestALeaderWithoutAQuorumSaysWhyItStepsDown(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var log sharedLog
		c := startCluster(t, 3, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
		c.transferTo(0)
		c.stop(1)
		c.stop(2)
		eventually.True(t, "n1 to step down", func() bool { return !c.nodes[0].raft.leads() })
		if lines := log.lines("no quorum has responded in time"); len(lines) != 1 || !strings.Contains(lines[0], "level=WARN") {
			t.Errorf("want one warning with the reason, got %q", lines)
		}
	})
}
