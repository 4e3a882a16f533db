package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/virtual"
)

// storeData creates a resource at node i, as the API does, and returns the status of the response.
func (c *testCluster) storeData(i int, key, data string) int32 {
	c.t.Helper()
	fields := c.nodes[i].UniqueFields()
	uniques, err := fields.ValuesOf([]byte(data), fields.Names(), fsm.MaxUniques)
	if err != nil {
		c.t.Fatal(err)
	}
	return c.begin(i, &fsm.Command{
		Kind: fsm.Kind_CREATE, Namespace: "default", Key: key, Surface: fsm.Surface_SURFACE_CREATE, Ttl: time.Hour.Milliseconds(),
		Uniques: uniques, UniqueVersion: fields.Version(), Resource: fsm.NewResource([]byte(data)),
	}, 0, fsm.Code_CREATED).Record.Response.Status
}

func (c *testCluster) addUnique(field string) {
	c.t.Helper()
	c.propose(c.leader(), &fsm.Command{Kind: fsm.Kind_ADD_UNIQUE, UniqueFields: []string{field}}, fsm.Code_OK)
}

func (c *testCluster) awaitField(name, what string, holds func(*fsm.UniqueField) bool) {
	c.t.Helper()
	for _, n := range c.live() {
		eventually.True(c.t, name+" to be "+what, func() bool { return holds(n.Meta().UniqueField(name)) })
	}
}

func isComplete(f *fsm.UniqueField) bool { return f.GetState() == fsm.UniqueState_COMPLETE_INDEX }

// A step has one resource, and takes a round trip. So the build of 200 is under way at each interruption.
func TestABuildSurvives(t *testing.T) {
	t.Parallel()
	const resources = 200
	tune := func(cfg *Config) { withRoundTrip(50 * time.Millisecond)(cfg); cfg.UniqueStep, cfg.TrailingLogs = 1, 1 }
	for name, interrupt := range map[string]func(*testCluster) *testCluster{
		"the loss of its leader": func(c *testCluster) *testCluster { c.stop(c.leader()); return c },
		"a restart of all nodes": func(c *testCluster) *testCluster {
			for i := range c.nodes {
				c.stop(i)
			}
			for i := range c.nodes {
				c.start(i)
			}
			return c
		},
		"a new leader that has got a snapshot": func(c *testCluster) *testCluster {
			behind := c.follower()
			c.stop(behind)
			c.awaitField("n", "further", func(f *fsm.UniqueField) bool { return f.GetVisited() > 60 })
			for _, n := range c.live() {
				if err := n.raft.Snapshot().Error(); err != nil {
					c.t.Fatal(err)
				}
			}
			c.start(behind)
			c.transferTo(behind)
			return c
		},
		"a backup with its restore": func(c *testCluster) *testCluster {
			file := c.backUp(0)
			restored := newCluster(c.t, 3, tune)
			for i := range restored.nodes {
				restored.restore(i, file)
				restored.start(i)
			}
			return restored
		},
	} {
		virtual.Run(t, name, func(t *testing.T) {
			c := startCluster(t, 3, tune)
			for i := range resources {
				c.storeData(c.leader(), fmt.Sprintf("r%03d", i), fmt.Sprintf(`{"n":%d}`, i%(resources-1)))
			}
			c.addUnique("n")
			c.awaitField("n", "begun", func(f *fsm.UniqueField) bool { return f.GetVisited() > 10 })
			c = interrupt(c)
			if f := c.nodes[c.leader()].Meta().UniqueField("n"); isComplete(f) {
				t.Fatalf("the build has ended too early: %v", f)
			}
			c.awaitField("n", "complete", isComplete)
			if f := c.nodes[c.leader()].Meta().UniqueField("n"); f.Visited != resources || f.Duplicates != 1 {
				t.Errorf("the field is %v", f)
			}
			for n := range resources - 1 {
				if got := c.storeData(c.leader(), fmt.Sprint("again", n), fmt.Sprintf(`{"n":%d}`, n)); got != 409 {
					t.Fatalf("the value %d gets %d", n, got)
				}
			}
		})
	}
}

func TestWhileTheStoreIsFullABuildWaitsAndARemovalDoesNot(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		most := int64(0)
		c := startCluster(t, 1, func(cfg *Config) { cfg.MaxStore = most })
		c.addUnique("old")
		c.storeData(0, "r1", `{"old":1,"new":1}`)
		most = 1
		c.restart(0)
		c.awaitReady()
		c.addUnique("new")
		if _, err := c.nodes[0].RemoveUnique(t.Context(), "old"); err != nil {
			t.Fatal(err)
		}
		c.awaitField("old", "gone", func(f *fsm.UniqueField) bool { return f == nil })
		time.Sleep(time.Minute)
		if f := c.nodes[0].Meta().UniqueField("new"); isComplete(f) {
			t.Errorf("the field is %v", f)
		}
		most = 0
		c.restart(0)
		c.awaitField("new", "complete", isComplete)
	})
}

func TestADoubtfulFlagStopsANodeOnlyIfTheClusterDoesNotUseIt(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var flag string
		c := startCluster(t, 3, func(cfg *Config) {
			if flag != "" {
				cfg.Unique = []string{flag}
			}
		})
		i := c.follower()
		c.stop(i) // so its own state has neither name
		c.addUnique("listed[a]")
		c.begin(c.leader(), &fsm.Command{ // as a node of 0.18.0 has stored it
			Kind: fsm.Kind_CREATE, Namespace: "default", Key: "k", Surface: fsm.Surface_SURFACE_CREATE, Ttl: 1000, UniqueVersion: 1,
			Uniques: []*fsm.Unique{{Field: "stored[a]", Value: make([]byte, 32)}}, Resource: fsm.NewResource([]byte(`{}`)),
		}, 0, fsm.Code_CREATED)
		for _, flag = range []string{"listed[a]", "stored[a]"} {
			c.restart(i)
			c.awaitReady()
			c.awaitField(flag, "complete", isComplete)
		}

		flag = "typo[a]"
		c.restart(i)
		eventually.True(t, "the node to stop", func() bool {
			if c.nodes[i].Ready() == nil {
				t.Fatal("the node is ready")
			}
			return len(c.nodes[i].Fatal()) > 0
		})
		if err := <-c.nodes[i].Fatal(); !errors.Is(err, ErrUniqueFlag) || !strings.Contains(err.Error(), "write typo.a") {
			t.Errorf("it stops with %v", err)
		}
		if f := c.nodes[c.leader()].Meta().UniqueField(flag); f != nil {
			t.Errorf("the cluster has %v", f)
		}
	})
}

func TestTheTimeOfAStepStartsAtItsFirstResource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		timeIsUp := newStepTimer()
		time.Sleep(10 * stepTime)
		if timeIsUp() {
			t.Error("the time to open the scan has ended the step")
		}
		if time.Sleep(stepTime); !timeIsUp() {
			t.Error("the step does not end")
		}
	})
}

func TestAFlagAddsNoFieldBeyondTheLimit(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		var flags []string
		c := startCluster(t, 3, func(cfg *Config) { cfg.Unique = flags })
		i := c.follower()
		c.stop(i) // so its own state has room
		for n := range MaxUniqueFields - 1 {
			c.addUnique(fmt.Sprint("f", n))
		}
		flags = []string{"f0", "last", "extra"}
		c.restart(i)
		eventually.True(t, "the node to stop", func() bool { return len(c.nodes[i].Fatal()) > 0 })
		if err := <-c.nodes[i].Fatal(); !errors.Is(err, ErrUniqueFlag) || c.nodes[i].Ready() == nil {
			t.Errorf("it stops with %v, or is ready", err)
		}
		flags = flags[:2]
		c.restart(i)
		c.awaitField("last", "complete", isComplete)
		c.awaitReady()
		if got := len(c.nodes[i].Meta().UniqueFields); got != MaxUniqueFields {
			t.Errorf("the cluster has %d fields", got)
		}
	})
}

func TestTheStatusNamesAFieldThatMatchesNoResource(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, func(cfg *Config) { cfg.Unique = []string{"email"} })
		c.addUnique("data.email")
		c.awaitField("email", "complete", isComplete)
		for i, step := range []struct{ data, want string }{{"", ""}, {`{"name":1}`, "data.email email"}, {`{"email":1}`, "data.email"}} {
			if step.data != "" {
				c.storeData(0, fmt.Sprint("r", i), step.data)
			}
			s, _ := c.nodes[0].Status(t.Context())
			var unused []string
			for _, f := range s.Unique {
				if f.Unused {
					unused = append(unused, f.Field)
				}
			}
			if got := strings.Join(unused, " "); got != step.want {
				t.Errorf("after %s, the unused fields are %q, want %q", step.data, got, step.want)
			}
		}
	})
}

func TestNodesThatDifferOnlyInTheirUniqueFlagHaveTheSameSettings(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, func(cfg *Config) {
			otherTTL := cfg.NodeID == "n3"
			cfg.Unique = map[string][]string{"n2": {"phone"}}[cfg.NodeID]
			cfg.Settings = func(unique []string) string { return fmt.Sprint(otherTTL, unique) }
		})
		c.awaitField("phone", "complete", isComplete)
		for i := range 2 {
			if s, _ := c.nodes[i].Status(t.Context()); !slices.Equal(s.NodesBySettings(), []string{"n1, n2", "n3"}) {
				t.Errorf("n%d groups the nodes as %q", i+1, s.NodesBySettings())
			}
		}
	})
}

func TestTheLimitOfABuildIsForAllFieldsTogether(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, func(*Config) {})
		numbers := make([]string, fsm.MaxIndexedValues/2+1)
		for n := range numbers {
			numbers[n] = fmt.Sprint(n)
		}
		c.storeData(0, "r1", fmt.Sprintf(`{"a":[%s],"b":[%[1]s],"c":1}`, strings.Join(numbers, ",")))
		c.addUnique("a.*")
		c.awaitField("a.*", "complete", isComplete)
		c.addUnique("b.*")
		c.awaitField("b.*", "stuck", (*fsm.UniqueField).GetStuck)
		c.addUnique("c")
		c.awaitField("c", "complete", isComplete)
	})
}
