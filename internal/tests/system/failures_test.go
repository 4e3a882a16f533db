package system

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

func TestKillingTheLeaderUnderLoadFailsNoRequestOfTheOthers(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	for round := range 3 {
		leader := c.leader()
		l := c.load(8, c.others(leader)...)
		l.awaitMore(200)
		c.kill(leader)
		l.awaitMore(200)
		l.end()
		l.noFailures()
		c.start(leader)
		c.awaitReady()
		l.allStand()
		if t.Failed() {
			t.Fatalf("in round %d", round)
		}
	}
	c.agree()
}

func TestStoppingAnyNodeUnderLoadFailsNoRequestOfTheOthers(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes long")
	}
	c := startProcesses(t, 3)
	for i := range c.nodes {
		l := c.load(8, c.others(i)...)
		l.awaitMore(100)
		if status := c.terminate(i); status != 0 {
			t.Errorf("%s exited with %d\n%s", c.nodes[i].ID, status, &c.nodes[i].Log)
		}
		l.awaitMore(100)
		c.start(i)
		c.awaitReady()
		l.awaitMore(100)
		l.end()
		l.noFailures()
		l.allStand()
	}
	// And now the node that certainly leads.
	leader := c.leader()
	l := c.load(8, c.others(leader)...)
	l.awaitMore(100)
	if status := c.terminate(leader); status != 0 {
		t.Errorf("the leader exited with %d", status)
	}
	l.awaitMore(100)
	l.end()
	l.noFailures()
	c.start(leader)
	c.awaitReady()
	c.agree()
}

func TestWithoutAQuorumNewKeysGet503AndCompletedOnesAreReplayed(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes long")
	}
	c := startProcesses(t, 3, "--request-timeout", "2s")
	create := func(i int, key string) (a response) { // on a busy machine, 2 s may be too short with a quorum too
		t.Helper()
		eventually.True(t, "a create of "+key, func() bool {
			a, _ = c.create(i, key, `1`)
			return a.status == http.StatusCreated
		})
		return a
	}
	first := create(0, "kept")
	eventually.True(t, "every node to have applied it", func() bool {
		for i := range c.nodes {
			if a := create(i, "kept"); !a.replayed {
				return false
			}
		}
		return true
	})
	c.agree()
	c.kill(1)
	c.kill(2)
	claimed, err := client.Post("http://"+c.nodes[0].HTTP+"/v1/keys/new/claim", "application/json", strings.NewReader(`{}`))
	if err != nil {
		t.Fatal(err)
	}
	claimed.Body.Close()
	if claimed.StatusCode != http.StatusServiceUnavailable || claimed.Header.Get("Retry-After") == "" {
		t.Errorf("claim without a quorum: %d, Retry-After %q", claimed.StatusCode, claimed.Header.Get("Retry-After"))
	}
	a, err := c.create(0, "new", `1`)
	if err != nil || a.status != http.StatusServiceUnavailable || !strings.Contains(a.body, "urn:onced:unavailable") {
		t.Errorf("create without a quorum: %v %+v", err, a)
	}
	again := c.mustCreate(0, "kept", `1`)
	if !again.replayed || again.body != first.body {
		t.Errorf("replay without a quorum: %+v, first was %+v", again, first)
	}
	c.start(1)
	c.start(2)
	c.awaitReady()
	create(2, "later")
}

func TestKillingAllNodesAtOnceUnderLoadLosesNoResponse(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	l := c.load(12, 0, 1, 2)
	l.awaitMore(300)
	if a := c.call(0, "POST", "/v1/keys/last/claim", `{"lease":"1h"}`); a.status != http.StatusCreated {
		t.Fatalf("claim: %+v", a)
	}
	var wg sync.WaitGroup
	for i := range c.nodes {
		wg.Go(func() {
			c.signal(i, syscall.SIGKILL)
		})
	}
	wg.Wait()
	for i := range c.nodes {
		c.awaitExit(i)
	}
	l.end()
	for i := range c.nodes {
		c.start(i)
	}
	for i, p := range c.nodes {
		eventually.True(t, p.ID+" to be ready", func() bool { return c.ready(i) })
		// A node that is ready has applied everything that was acknowledged.
		if a := c.call(i, "GET", "/v1/keys/last?consistency=local", ""); a.status != http.StatusOK {
			t.Errorf("%s is ready and has no record of what was claimed before: %+v", p.ID, a)
		}
	}
	l.allStand()
	c.agree()
}

func TestAPausedLeaderIsReplacedAndServesNothingStaleWhenItWakes(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	paused := c.leader()
	others := c.others(paused)
	c.signal(paused, syscall.SIGSTOP)
	eventually.True(t, "another leader", func() bool {
		a, err := c.create(others[0], "while-paused", `1`)
		return err == nil && a.status == http.StatusCreated
	})
	first := c.mustCreate(others[1], "while-paused", `1`)
	// A request that waits in the socket of the paused node gets the correct response when the node
	// continues.
	parked := make(chan response, 1)
	go func() {
		a, _ := c.create(paused, "while-paused", `1`)
		parked <- a
	}()
	c.signal(paused, syscall.SIGCONT)
	if got := <-parked; got.status != http.StatusCreated || got.body != first.body || !got.replayed {
		t.Errorf("the woken node responded with %+v, first response was %+v", got, first)
	}
	c.awaitReady()
	c.agree()
}

func TestAWipedNodeIsRefusedAndNothingAcknowledgedIsLost(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes long")
	}
	c := startProcesses(t, 3)
	// While n3 is down, n1 and n2 acknowledge 5 keys. Then n2 loses its disk, and n1 stops. n2 and
	// n3 must not form a quorum.
	c.kill(2)
	want := map[string]response{}
	for i := range 5 {
		key := fmt.Sprintf("kept-%d", i)
		want[key] = c.mustCreate(0, key, `{"n":1}`)
	}
	c.kill(1)
	c.kill(0)
	if err := os.RemoveAll(c.nodes[1].Dir); err != nil {
		t.Fatal(err)
	}
	c.start(1)
	c.start(2)
	eventually.True(t, "the wiped node to say what to do", func() bool {
		return strings.Contains(c.nodes[1].Log.String(), "--join")
	})
	if c.ready(1) {
		t.Error("the wiped node is ready")
	}
	if a, err := c.create(2, "lost?", `1`); err == nil && a.status == http.StatusCreated {
		t.Error("a wiped node made a quorum with one that lagged")
	}
	c.start(0)
	eventually.True(t, "n1 and n3 to serve", func() bool { return c.ready(0) && c.ready(2) })
	for key, first := range want {
		if got := c.mustCreate(2, key, `{"n":1}`); !got.replayed || got.body != first.body {
			t.Errorf("%s after the wipe: %+v, first was %+v", key, got, first)
		}
	}
	if c.ready(1) {
		t.Error("the wiped node is ready")
	}
}

func TestANodeWipedBeforeAnotherHadEverStartedLosesNothing(t *testing.T) {
	t.Parallel()
	c := newProcesses(t, 3)
	c.nodes[0].Flags = []string{"--request-timeout", "1s"}
	c.start(0)
	c.start(1)
	eventually.True(t, "n1 to serve", func() bool {
		status, _, err := c.get(0, "/livez")
		return err == nil && status == http.StatusOK
	})
	if a, err := c.create(0, "early", `1`); err != nil || a.status != http.StatusServiceUnavailable {
		t.Errorf("a create before the third node ever started: %v %+v, want 503", err, a)
	}
	c.kill(1)
	if err := os.RemoveAll(c.nodes[1].Dir); err != nil {
		t.Fatal(err)
	}
	c.start(1)
	c.start(2)
	c.awaitReady()
	c.mustCreate(1, "early", `1`)
	c.agree()
}

func TestADataDirectoryOfAnotherClusterEndsTheNode(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	for i := range c.nodes {
		c.terminate(i)
	}
	other := c.nodes[0].Dir
	for _, p := range c.nodes {
		p.Dir += "-new"
	}
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	c.terminate(0)
	c.nodes[0].Dir = other
	c.start(0)
	c.awaitExit(0)
	if status := c.nodes[0].Cmd.ProcessState.ExitCode(); status != 1 {
		t.Errorf("exit status %d, want 1", status)
	}
	said := strings.TrimSpace(c.nodes[0].Log.String())
	last := said[strings.LastIndexByte(said, '\n')+1:]
	if !strings.HasPrefix(last, "onced: node n1 cannot continue: its data directory is of another cluster") || !strings.Contains(last, "--data-dir") {
		t.Errorf("its last line: %s", last)
	}
	c.mustCreate(1, "unharmed", `1`)
}
