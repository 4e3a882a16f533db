package system

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

// unlike returns n characters of random text, which does not compress.
func unlike(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return base64.RawURLEncoding.EncodeToString(b)[:n]
}

// startAgain starts node i, and returns a function with its output since then.
func (c *processes) startAgain(i int) (said func() string) {
	c.t.Helper()
	p := c.nodes[i]
	before := len(p.Log.String())
	c.start(i)
	return func() string { return p.Log.String()[before:] }
}

// stopsWith waits until node i has ended with exit status 1. It must have printed one line that
// contains want.
func (c *processes) stopsWith(i int, said func() string, want string) {
	c.t.Helper()
	c.awaitExit(i)
	if status := c.nodes[i].Cmd.ProcessState.ExitCode(); status != 1 {
		c.t.Errorf("exit status %d, want 1", status)
	}
	var reasons []string
	for line := range strings.SplitSeq(strings.TrimSpace(said()), "\n") {
		switch {
		case strings.HasPrefix(line, "onced: "):
			reasons = append(reasons, line)
		case !strings.HasPrefix(line, "time="):
			c.t.Errorf("a line that is neither log nor reason: %s", line)
		}
	}
	if len(reasons) != 1 || !strings.Contains(reasons[0], want) || len(reasons[0]) > 500 {
		c.t.Errorf("the reasons given are %q, want one with %q in it", reasons, want)
	}
	for _, dump := range []string{"panic", "goroutine ", "runtime error", "SIG"} {
		if strings.Contains(said(), dump) {
			c.t.Errorf("there is %q in its output:\n%s", dump, said())
		}
	}
}

// flip flips a bit at each place in the files of pattern that contains the response of a key.
func (k kept) flip(t *testing.T, keys []string, pattern ...string) {
	t.Helper()
	flipped := 0
	for _, path := range files(t, pattern...) {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		for _, key := range keys {
			text := []byte(k[key].data[1:30])
			for from := 0; ; flipped++ {
				at := bytes.Index(data[from:], text)
				if at < 0 {
					break
				}
				from += at + len(text)
				if _, err := f.WriteAt([]byte{data[from-1] ^ 1}, int64(from-1)); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	if flipped == 0 {
		t.Fatalf("nothing of them is in %s", filepath.Join(pattern...))
	}
}

func files(t *testing.T, pattern ...string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(pattern...))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no file is at %s (%v)", filepath.Join(pattern...), err)
	}
	return paths
}

// kept has the responses that clients got, by key.
type kept map[string]told

type told struct {
	data  string
	first response
}

// createSome creates n keys, each with size characters of data.
func (c *processes) createSome(n, size int, nodes ...int) kept {
	c.t.Helper()
	k := kept{}
	for i := range n {
		key, data := fmt.Sprintf("kept-%d", i), fmt.Sprintf("%q", unlike(size))
		k[key] = told{data, c.mustCreate(nodes[i%len(nodes)], key, data)}
	}
	return k
}

// wrong returns what is wrong with the response of node i to a retry of key, or "". No response, or an
// error, is not wrong.
func (k kept) wrong(c *processes, i int, key string) string {
	got, err := c.create(i, key, k[key].data)
	if err != nil || got.status >= http.StatusInternalServerError {
		return ""
	}
	if want := k[key].first; got.status != want.status || got.body != want.body || !got.replayed {
		return fmt.Sprintf("%s on %s: %+v, the first response was %+v", key, c.nodes[i].ID, got, want)
	}
	return ""
}

// stand checks that the nodes replay every response.
func (k kept) stand(c *processes, nodes ...int) {
	c.t.Helper()
	for _, i := range nodes {
		for key, want := range k {
			if got := c.mustCreate(i, key, want.data); got.body != want.first.body || !got.replayed {
				c.t.Fatalf("%s on %s: %+v, the first response was %+v", key, c.nodes[i].ID, got, want.first)
			}
		}
	}
}

func TestAFlippedBitInTheLogStopsTheNodeAlone(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	k := c.createSome(30, 300, 0, 1, 2)
	c.agree()
	victim := c.others(c.leader())[0]
	c.kill(victim) // so that it must read its log again
	k.flip(t, []string{"kept-17"}, c.nodes[victim].Dir, "raft", "*.wal")
	c.stopsWith(victim, c.startAgain(victim), "corrupt")
	k.stand(c, c.others(victim)...)
	c.mustCreate(c.leader(), "later", `1`)
}

func TestAFlippedBitInAStoredRecordIsNeverServed(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	k := c.createSome(100, 300, 0, 1, 2)
	c.agree()
	victim := c.others(c.leader())[0]
	if status := c.terminate(victim); status != 0 { // a stop writes the memory to disk
		t.Fatalf("exit status %d", status)
	}
	c.start(victim)
	c.awaitReady()
	k.flip(t, slices.Collect(maps.Keys(k)), c.nodes[victim].Dir, "state", "store-*", "*.sst")
	// It may serve what it has in memory.
	for key := range k {
		if wrong := k.wrong(c, victim, key); wrong != "" {
			t.Error(wrong)
		}
	}
	c.kill(victim)
	c.stopsWith(victim, c.startAgain(victim), "checksum mismatch")
	k.stand(c, c.others(victim)...)
	c.mustCreate(c.leader(), "later", `1`)
}

func TestABackupLeavesADamagedNodeWhichGoesOnServing(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 3)
	k := c.createSome(10, 300, 0, 1, 2)
	c.agree()
	victim := c.others(c.leader())[0]
	damaged, other := c.nodes[victim], c.nodes[c.others(victim)[0]]
	backUp := func() (warning string) {
		t.Helper()
		_, warning, err := operate(t, nil, "backup", "-", "--addr", damaged.HTTP+","+other.HTTP)
		if err != nil {
			t.Fatal(err)
		}
		return warning
	}
	eventually.True(t, "a backup to write the keys to the node's files", func() bool {
		_, _, err := operate(t, nil, "backup", "-", "--addr", damaged.HTTP)
		return err == nil
	})
	k.flip(t, slices.Collect(maps.Keys(k)), damaged.Dir, "state", "store-*", "*.sst")
	eventually.True(t, "a backup to begin at the damaged node", func() bool { // not if its probe is slow
		return strings.Contains(backUp(), damaged.HTTP+" failed, so the next node is tried")
	})
	eventually.True(t, "the status to name the damage", func() bool {
		_, _, err := operate(t, nil, "status", "--addr", other.HTTP)
		return err != nil && strings.Contains(err.Error(), "The store of "+damaged.ID+" is damaged")
	})
	if _, metrics, _ := c.get(victim, "/metrics"); !bytes.Contains(metrics, []byte("\nonced_store_damaged 1\n")) || !c.ready(victim) {
		t.Error("the node is not ready, or its metrics do not show the damage")
	}
	if _, warning, err := operate(t, nil, "status", "--wait", "1m", "--addr", other.HTTP); err != nil || !strings.Contains(warning, "is damaged") {
		t.Errorf("with --wait the status says %q, %v", warning, err)
	}
	c.mustCreate(victim, "later", `1`)
	backUp()
}

func TestADamagedDirectoryIsRefusedInOneLine(t *testing.T) {
	t.Parallel()
	cut := func(path string) error {
		info, err := os.Stat(path)
		if err != nil {
			return err
		}
		return os.Truncate(path, info.Size()/2)
	}
	origin := startProcesses(t, 1)
	k := origin.createSome(10, 300, 0)
	if status := origin.terminate(0); status != 0 {
		t.Fatalf("exit status %d", status)
	}
	for name, tc := range map[string]struct {
		file   string
		damage func(string) error
		want   string
	}{
		"identity cut short":     {"identity.json", cut, "identity.json is damaged"},
		"identity deleted":       {"identity.json", os.Remove, "no identity.json"},
		"term and vote cut":      {"raft/stable.db", cut, "stable.db: log is corrupt"},
		"term and vote deleted":  {"raft/stable.db", os.Remove, "stable.db beside it is missing"},
		"mark cut short":         {"raft/mark", cut, "log is corrupt"},
		"mark deleted":           {"raft/mark", os.Remove, "the file mark is missing"},
		"log cut short":          {"raft/*.wal", cut, "log is corrupt"},
		"log file deleted":       {"raft/*.wal", os.Remove, "open log"},
		"log deleted":            {"raft", os.RemoveAll, "the log does not match the state"},
		"state's name cut short": {"state/CURRENT", cut, "CURRENT"},
		"state's name deleted":   {"state/CURRENT", os.Remove, "CURRENT is missing"},
		"table cut short":        {"state/store-*/*.sst", cut, "size mismatch"},
		"table deleted":          {"state/store-*/*.sst", os.Remove, "file does not exist"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newProcesses(t, 1)
			p := c.nodes[0]
			p.Raft = origin.nodes[0].Raft
			if err := os.CopyFS(p.Dir, os.DirFS(origin.nodes[0].Dir)); err != nil {
				t.Fatal(err)
			}
			for _, path := range files(t, p.Dir, tc.file) {
				if err := tc.damage(path); err != nil {
					t.Fatal(err)
				}
			}
			said := c.startAgain(0)
			eventually.True(t, "the node to meet the damage and end", func() bool {
				if wrong := k.wrong(c, 0, "kept-5"); wrong != "" {
					t.Fatal(wrong)
				}
				return !p.Up()
			})
			c.stopsWith(0, said, tc.want)
		})
	}
}

func TestTheReadableKeysOfTheLastStoreAreSavedAndTheLostOneIsBlocked(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 1)
	k := c.createSome(10, 20<<10, 0) // each has a block of its own
	c.terminate(0)
	dir, backup := c.nodes[0].Dir, filepath.Join(t.TempDir(), "backup")
	k.flip(t, []string{"kept-4"}, dir, "state", "store-*", "*.sst")

	_, said, err := operate(t, nil, "backup", "--data-dir", dir, backup)
	if err == nil || !strings.Contains(err.Error(), "1 keys that are blocked") || !strings.Contains(said, "Lost: kept-4 --namespace=default") {
		t.Fatalf("the backup says %q, %v", said, err)
	}
	if _, _, err := operate(t, nil, "backup", "--force", "--data-dir", dir, backup); err == nil || !strings.Contains(err.Error(), "name a file that does not exist") {
		t.Errorf("over an existing backup: %v", err)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if out, _, err := operate(t, nil, "restore", backup, "--data-dir", dir); err != nil || !strings.Contains(out, "and 1 resources") {
		t.Fatalf("the restore says %q, %v", out, err)
	}
	c.start(0)
	c.awaitReady()
	if got, err := c.create(0, "kept-4", k["kept-4"].data); !strings.Contains(got.body, "outcome-unknown") {
		t.Errorf("a retry of the lost key gets %d %.200s, %v", got.status, got.body, err)
	}
	if listed := c.must("key", "list", "--blocked"); !strings.Contains(listed, "kept-4") {
		t.Errorf("the blocked keys are %s", listed)
	}
	delete(k, "kept-4")
	k.stand(c, 0)
}
