package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

type workerProcess struct {
	*process.Process
	mailbox string
}

func startWorker(t *testing.T, cluster process.Cluster) workerProcess {
	return startWorkerWith(t, cluster, filepath.Join(t.TempDir(), "mail.txt"), "30s")
}

func startWorkerWith(t *testing.T, cluster process.Cluster, mailbox, lease string) workerProcess {
	return workerProcess{run(t, cluster, "--worker", "--mailbox", mailbox, "--lease", lease), mailbox}
}

// sent returns the user's id of each mail.
func (w workerProcess) sent() (ids []string) {
	text, _ := os.ReadFile(w.mailbox) // the first mail creates it
	for line := range strings.Lines(string(text)) {
		ids = append(ids, strings.Fields(line)[0])
	}
	return ids
}

func (w workerProcess) hasSent(t *testing.T, want ...string) {
	t.Helper()
	if got := w.sent(); !slices.Equal(got, want) {
		t.Fatalf("the mails went to %q, want %q", got, want)
	}
}

func (w workerProcess) exits(t *testing.T, want int, saying string) {
	t.Helper()
	if status, err := w.Wait(); err != nil || status != want || !strings.Contains(w.Log.String(), saying) {
		t.Fatalf("the exit status is %d, %v, want %d and %q", status, err, want, saying)
	}
}

// addUser stores a user without the slow hash of a password.
func addUser(t *testing.T, onced *client.Client, name string) string {
	t.Helper()
	created, err := onced.CreateResource(t.Context(), user{Email: name + "@example.com"}, client.CreateOptions{TTL: time.Hour})
	must(t, err)
	return created.ID
}

func cursorOf(t *testing.T, onced *client.Client) string {
	t.Helper()
	at, _, err := loadCursor(t.Context(), onced)
	must(t, err)
	return at.After
}

func awaitCursor(t *testing.T, onced *client.Client, id string) {
	t.Helper()
	eventually.True(t, "the cursor to reach "+id, func() bool { return cursorOf(t, onced) == id })
}

// revive starts a worker that has ended. First it resolves the blocked keys by the mailbox, as README.md tells an operator to.
func (w workerProcess) revive(t *testing.T, onced *client.Client) {
	if w.Up() {
		return
	}
	blocked, err := onced.List(t.Context(), client.ListOptions{State: client.Blocked})
	must(t, err)
	for _, record := range blocked.Records {
		var resolution client.Resolution
		if slices.Contains(w.sent(), strings.TrimPrefix(record.Key, "welcome:")) {
			resolution.Response = &client.Response{Status: 204}
		}
		_, err := onced.Resolve(t.Context(), record.Key, resolution) // it fails if the key has just expired
		t.Logf("resolved %s with %v: %v", record.Key, resolution.Response, err)
	}
	must(t, w.Restart())
}

// killAfterNextMail polls faster than package eventually, so that a kill without a delay tends to hit Do, and a later one the save.
func (w workerProcess) killAfterNextMail(t *testing.T, onced *client.Client, delay time.Duration) {
	t.Helper()
	for before, deadline := len(w.sent()), time.Now().Add(eventually.Timeout); len(w.sent()) == before; time.Sleep(200 * time.Microsecond) {
		if w.revive(t, onced); time.Now().After(deadline) {
			t.Fatal("the worker sends no mail")
		}
	}
	time.Sleep(delay)
	w.Kill()
}

func TestEachUserGetsOneMailThroughKillsAndExpiries(t *testing.T) {
	const ttl = 3 * time.Second
	cluster := process.StartCluster(t, 3, append([]string{"--ttl", ttl.String()}, uniqueFields...)...)
	onced := clientOf(t, cluster)
	worker := startWorkerWith(t, cluster, filepath.Join(t.TempDir(), "mail.txt"), "300ms")

	var want []string
	for round, end := 0, time.Now().Add(4*ttl); round < 4 || time.Now().Before(end); round++ {
		// The worker dies in the middle of a backlog, and the leader while the next worker starts.
		worker.Kill()
		var ids []string
		for i := range 10 {
			ids = append(ids, addUser(t, onced, fmt.Sprint("user", round, ".", i)))
		}
		began := time.Now()
		worker.killAfterNextMail(t, onced, time.Duration(round%4)*time.Millisecond)
		worker.revive(t, onced)
		restartLeader := cluster.KillLeader(t)
		eventually.True(t, "the other mails", func() bool { worker.revive(t, onced); return cursorOf(t, onced) == ids[len(ids)-1] })

		// One mail is promised only if the worker returns within the TTL. On a slower machine, this round's users
		// may get a second one, but never those of earlier rounds.
		if took, mails := time.Since(began), worker.sent()[len(want):]; took >= ttl && slices.Equal(slices.Compact(slices.Clone(mails)), ids) {
			t.Logf("round %d took %v, and sent %d mails", round, took, len(mails))
			ids = mails
		}
		want = append(want, ids...)
		worker.hasSent(t, want...)
		restartLeader()
	}

	eventually.True(t, "the last key to expire", func() bool {
		_, err := onced.Get(t.Context(), "welcome:"+want[len(want)-1], client.Linearizable)
		return errors.Is(err, client.ErrKeyUnknown)
	})
	if got := cursorOf(t, onced); got != want[len(want)-1] {
		t.Errorf("the idle worker has moved its cursor to %s", got)
	}
	worker.Kill()
	last := addUser(t, onced, "last")
	eventually.True(t, "the last mail", func() bool { worker.revive(t, onced); return slices.Contains(worker.sent(), last) })
	if got := worker.sent(); slices.Index(got, last) != len(want) {
		t.Errorf("with all keys expired, the worker has sent %q", got[len(want):])
	}
}

func TestABlockedKeyStopsTheWorker(t *testing.T) {
	cluster := process.StartCluster(t, 1, uniqueFields...)
	onced := clientOf(t, cluster)
	ann, bob, cy := addUser(t, onced, "ann"), addUser(t, onced, "bob"), addUser(t, onced, "cy")
	_, err := onced.Claim(t.Context(), "welcome:"+bob, client.ClaimOptions{Lease: 100 * time.Millisecond}) // as a worker that then dies
	must(t, err)

	worker := startWorker(t, cluster)
	for range 2 {
		worker.exits(t, 1, "welcome:"+bob)
		worker.hasSent(t, ann)
		must(t, worker.Restart())
	}
	worker.exits(t, 1, "onced key resolve")
	worker.revive(t, onced)
	awaitCursor(t, onced, cy)
	worker.hasSent(t, ann, bob, cy)
	must(t, worker.Cmd.Process.Signal(syscall.SIGTERM))
	worker.exits(t, 0, "")
}

func TestTheNextStartSendsTheMailThatFailed(t *testing.T) {
	cluster, missing := process.StartCluster(t, 1, uniqueFields...), filepath.Join(t.TempDir(), "missing")
	onced := clientOf(t, cluster)
	ann := addUser(t, onced, "ann")
	worker := startWorkerWith(t, cluster, filepath.Join(missing, "mail.txt"), "30s")
	worker.exits(t, 1, missing)
	must(t, errors.Join(os.Mkdir(missing, 0o700), worker.Restart()))
	awaitCursor(t, onced, ann)
	worker.hasSent(t, ann)
}
