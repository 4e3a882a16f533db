package system

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/fsm/store"
	"github.com/onced/onced/internal/tests/eventually"
)

var damageSeeds = flag.Uint64("damage-seeds", 1, "how many seeds TestADamagedDirectoryIsSavedOrRefused tries")

// A seed chooses the node's writes, the file of each kind, and the place of the damage. The files also have
// times and ids, so a seed does not repeat them byte for byte.
func TestADamagedDirectoryIsSavedOrRefused(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes some 200 backups")
	}
	t.Parallel()
	for seed := range *damageSeeds {
		t.Run(fmt.Sprint("seed ", seed+1), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed+1, 0))
			c, writes := servedNode(t, random, []string{"wal", "wal", "wal", "bolt"}[seed%4])
			c.kill(0)
			t.Run("killed", func(t *testing.T) { damageEachKind(t, random, c.nodes[0].Dir, writes) })
			c.start(0)
			c.awaitReady()
			c.terminate(0)
			t.Run("stopped", func(t *testing.T) { damageEachKind(t, random, c.nodes[0].Dir, writes) })
		})
	}
}

// A resource's end and its entry in the due index are in different files. Nothing else says that it was deleted.
func TestABackupRevivesAResourceOnlyIfItIsAllowedTo(t *testing.T) {
	t.Parallel()
	c := newProcesses(t, 1)
	c.start(0)
	c.awaitReady()
	dir := c.nodes[0].Dir
	flush := func() []string {
		c.must("backup", "-")
		return files(t, dir, "state", "store-*", "*.sst")
	}
	var resource struct{ ID string }
	orFatal(t, json.Unmarshal([]byte(c.mustCreate(0, "first", `"first"`).body), &resource))
	withResource := flush()
	c.must("resource", "delete", resource.ID)
	withEnd := flush()
	c.mustCreate(0, "second", `"second"`)
	c.terminate(0)
	for _, table := range withEnd {
		if !slices.Contains(withResource, table) {
			orFatal(t, os.Remove(table))
		}
	}

	file := filepath.Join(t.TempDir(), "left")
	_, said, err := operate(t, nil, "backup", "--data-dir", dir, file)
	if _, missing := os.Stat(file); err == nil || missing == nil || !strings.Contains(said, "--allow-revived") {
		t.Fatalf("the backup was not refused, or names no way out: %s", said)
	}
	_, said, err = operate(t, nil, "backup", "--data-dir", dir, file, "--allow-revived")
	if err == nil || !strings.Contains(said, "resources may be back") {
		t.Errorf("the backup passes for a whole one, or does not say what is back: %s", said)
	}
	_, _, err = operate(t, nil, "restore", file, "--data-dir", t.TempDir())
	orFatal(t, err)
}

// acknowledged is a create that a node has responded to.
type acknowledged struct {
	key, id, body        string
	expired              bool
	createdAt, deletedAt uint64 // log indexes; deletedAt may be 0
}

// servedNode returns a running node with several table files, expired keys and deleted resources. Its first
// writes are no longer in its log, and its last ones are only there.
func servedNode(t *testing.T, random *rand.Rand, logStore string) (c *processes, writes []*acknowledged) {
	c = newProcesses(t, 1, "--log-store", logStore, "--ttl", "1s", "--trailing-entries", "1", "--snapshot-entries", "1", "--snapshot-interval", "100ms")
	c.binary = smallGenerations // for index files
	var status struct {
		clusterStatus
		Records struct{ Completed int }
	}
	applied := func() uint64 {
		_, body, err := c.get(0, "/v1/cluster")
		orFatal(t, err, json.Unmarshal(body, &status))
		return status.Nodes[0].AppliedIndex
	}
	write := func(expires bool) {
		for range 15 + random.IntN(10) {
			w := &acknowledged{key: fmt.Sprintf("k%x", random.Uint64()), expired: expires}
			w.body = c.mustCreate(0, w.key, strconv.Quote(unlike(random.IntN(3000)))).body
			var resource struct{ ID string }
			orFatal(t, json.Unmarshal([]byte(w.body), &resource))
			w.id, w.createdAt = resource.ID, applied()
			writes = append(writes, w)
		}
		for _, i := range random.Perm(len(writes))[:3] {
			if w := writes[i]; w.deletedAt == 0 {
				req, _ := http.NewRequest(http.MethodDelete, "http://"+c.nodes[0].HTTP+"/resources/"+w.id, nil)
				res, err := c.client.Do(req)
				if err != nil || res.StatusCode != http.StatusNoContent {
					t.Fatal(res, err)
				}
				res.Body.Close()
				w.deletedAt = applied()
			}
		}
	}
	c.start(0)
	c.awaitReady()
	// After a restore, the log's file has another name than that of a new log, as on a node that has run for long.
	empty := c.must("backup", "-")
	c.terminate(0)
	orFatal(t, os.RemoveAll(c.nodes[0].Dir))
	_, _, err := operate(t, strings.NewReader(empty), "restore", "-", "--data-dir", c.nodes[0].Dir)
	orFatal(t, err)
	c.start(0)
	c.awaitReady()
	write(true)
	eventually.True(t, "the keys to expire", func() bool { return applied() > 0 && status.Records.Completed == 0 })
	c.terminate(0)
	c.extra = nil
	c.start(0)
	c.awaitReady()
	for range 2 + random.IntN(3) {
		write(false)
		c.must("backup", "-") // writes table files
	}
	write(false)
	return c, writes
}

func orFatal(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// versions returns the size and the time of the last write of each file in dir. It leaves out the locks,
// which each process writes.
func versions(t *testing.T, dir string) map[string]string {
	all := map[string]string{}
	orFatal(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() && !strings.EqualFold(info.Name(), "lock") {
			all[path] = fmt.Sprint(info.Size(), info.ModTime().UnixNano())
		}
		return err
	}))
	return all
}

// damageEachKind removes, truncates and flips a bit in a file of each kind, and puts it back each time. It also
// removes each directory.
func damageEachKind(t *testing.T, random *rand.Rand, dir string, writes []*acknowledged) {
	kinds := map[string][]string{"lock": files(t, dir, "lock"), "LOCK": files(t, dir, "state/store-*/LOCK")}
	for _, path := range slices.Sorted(maps.Keys(versions(t, dir))) {
		kind := regexp.MustCompile(`[-.]?\d[-\da-f]*`).ReplaceAllString(filepath.Base(path), "")
		kind = strings.TrimSuffix(kind, ".MANIFEST")
		if info, err := os.Stat(path); err == nil && kind == ".sst" && info.Size() > 8<<10 {
			kind = "large.sst" // it has responses. Most table files have only an index or the metadata
		}
		kinds[kind] = append(kinds[kind], path)
	}
	kinds["MANIFEST"] = []string{slices.Max(kinds["MANIFEST"])} // the one in use
	if len(kinds["large.sst"]) < 2 {
		t.Fatalf("the files are %v", kinds)
	}
	for _, name := range []string{"raft", "state", "state/store-000001"} {
		t.Run(filepath.Base(name)+" removed", func(t *testing.T) {
			path, away := filepath.Join(dir, name), filepath.Join(t.TempDir(), "away")
			orFatal(t, os.Rename(path, away))
			defer func() { orFatal(t, os.Rename(away, path)) }()
			backup, said := backUpTwice(t, dir)
			checkStarts(t, dir, backup, said, writes)
		})
	}
	essentialTables := map[string]bool{}
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		for _, how := range []string{"removed", "truncated", "flipped"} {
			path := kinds[kind][random.IntN(len(kinds[kind]))]
			content, err := os.ReadFile(path)
			orFatal(t, err)
			if len(content) == 0 && how != "removed" {
				continue
			}
			at, bit := random.IntN(max(1, len(bytes.TrimRight(content, "\x00")))), random.IntN(8) // a log file ends with zeros
			t.Run(kind+" "+how, func(t *testing.T) {
				defer func() { orFatal(t, os.WriteFile(path, content, 0o600)) }()
				switch how {
				case "removed":
					orFatal(t, os.Remove(path))
				case "truncated":
					orFatal(t, os.Truncate(path, int64(at)))
				case "flipped":
					content[at] ^= 1 << bit
					orFatal(t, os.WriteFile(path, content, 0o600))
					content[at] ^= 1 << bit
				}
				backup, said := backUpTwice(t, dir)
				t.Logf("%s, byte %d of %d: %s", filepath.Base(path), at, len(content), said)
				checkStarts(t, dir, backup, said, writes)
				if backup != "" {
					if said != "" && !regexp.MustCompile(`sst|wal|log.db|mark|MANIFEST`).MatchString(kind) {
						t.Error("the backup does not need this file, but is partial")
					}
					checkRestored(t, backup, said, writes)
					return
				}
				// "Essential files" in fsm/store/DESIGN.md lists these files.
				cause, listed := kind, kind == "MANIFEST" || strings.HasPrefix(kind, "marker.")
				if kind == ".sst" { // only the newest with the metadata
					essentialTables[path] = true
					cause, listed = filepath.Base(path), len(essentialTables) == 1 && strings.Contains(said, "log index and counters")
				}
				if !listed || !strings.Contains(said, "cannot be saved") || !strings.Contains(said, cause) {
					t.Error("there is no backup, and the file is not essential, or is not named")
				}
			})
		}
	}
}

// checkStarts starts a node on a copy of dir, as systemd would. Files of others must survive. If the node refuses,
// it must do so twice, and change neither a file nor the verdict of a backup. Otherwise a backup must lose no more
// than before.
func checkStarts(t *testing.T, dir, backupBefore, saidBefore string, writes []*acknowledged) {
	c := newProcesses(t, 1)
	c.binary = smallGenerations
	node := c.nodes[0]
	orFatal(t, os.CopyFS(node.Dir, os.DirFS(dir)))
	for _, name := range []string{"notes", "raft/._copy.wal", "state/monday.backup", "state/store-000001.tar", "state/store-000001/my.index", "state/store-000001/MANIFEST.back"} {
		path := filepath.Join(node.Dir, name)
		if _, err := os.Stat(filepath.Dir(path)); err != nil {
			continue // the damage has removed it
		}
		orFatal(t, os.WriteFile(path, []byte(name), 0o600))
		defer func() {
			if content, err := os.ReadFile(path); string(content) != name {
				t.Errorf("%s has not survived: %v", name, err)
			}
		}()
	}
	refuses := func() bool {
		said := c.startAgain(0)
		defer node.Kill()
		eventually.True(t, "the node to serve, report damage or exit", func() bool {
			return !node.Up() || c.ready(0) || strings.Contains(said(), "store is damaged")
		})
		// A node that meets damage while it reads its keys has accepted the directory: it notes that, and comes back as a voter.
		notes, _ := fs.Glob(os.DirFS(node.Dir), "state/store-*/DAMAGE*")
		return !node.Up() && len(notes) == 0
	}
	before := versions(t, node.Dir)
	refused := refuses()
	if refused && !refuses() {
		t.Error("only the first start is refused")
	}
	backup, said, err := operate(t, nil, "backup", "--data-dir", node.Dir, "-")
	switch {
	case refused:
		if after := versions(t, node.Dir); !maps.Equal(before, after) {
			t.Errorf("a refused start has changed the files from %v to %v", before, after)
		}
		if said = strings.ReplaceAll(backupProgress.ReplaceAllString(said, ""), node.Dir, dir); said != saidBefore {
			t.Errorf("after two refused starts, the backup says: %s", said)
		}
	case backupBefore == "":
	case backup == "" || err != nil && saidBefore == "":
		t.Errorf("after a start, the backup says: %s", said)
	default:
		checkRestored(t, backup, saidBefore, writes)
	}
}

var backupProgress = regexp.MustCompile(`(Checking the keys|Reading the backup).*\n`)

// backUpTwice checks that a backup changes no file, and that a second one has the same result.
func backUpTwice(t *testing.T, dir string) (backup, said string) {
	before := versions(t, dir)
	backup, said, err := operate(t, nil, "backup", "--data-dir", dir, "-")
	again, saidAgain, _ := operate(t, nil, "backup", "--data-dir", dir, "-")
	said, saidAgain = backupProgress.ReplaceAllString(said, ""), backupProgress.ReplaceAllString(saidAgain, "")
	summary := regexp.MustCompile(`"index":\d+|"records":{.*?}`) // in the head of a backup
	if said != saidAgain || !slices.Equal(summary.FindAllString(backup, 2), summary.FindAllString(again, 2)) {
		t.Errorf("the second backup differs, and says: %s", saidAgain)
	}
	if (err == nil) != (said == "") {
		t.Errorf("it succeeds, although it says %s", said)
	}
	if after := versions(t, dir); !maps.Equal(before, after) {
		t.Errorf("the files have changed from %v to %v", before, after)
	}
	return backup, said
}

// checkRestored restores a backup, and checks that it has each write, unless the command has said otherwise.
// It reads the restored store itself, because the start of a node would take longer than all the rest.
func checkRestored(t *testing.T, backup, said string, writes []*acknowledged) {
	dir := t.TempDir()
	_, _, err := operate(t, strings.NewReader(backup), "restore", "-", "--data-dir", dir)
	orFatal(t, err)
	storeDir := files(t, dir, "state", "store-*")[0]
	orFatal(t, store.CheckTables(storeDir))
	db, err := store.OpenPebble(storeDir, store.PebbleOptions{ReadOnly: true})
	orFatal(t, err)
	defer db.Close()
	m, err := fsm.Open(db)
	orFatal(t, err)

	number := func(pattern string, n uint64) uint64 {
		if found := regexp.MustCompile(pattern).FindStringSubmatch(said); found != nil {
			n, _ = strconv.ParseUint(found[1], 10, 64)
		}
		return n
	}
	ranges := regexp.MustCompile(`may be lost from (\S+) \S+ to (\S+)`).FindAllStringSubmatch(said, -1)
	reported := func(id string) bool { // "the first" and "the last" are no bounds
		return strings.Contains(said, "Lost resource: "+id) ||
			slices.ContainsFunc(ranges, func(r []string) bool { return (r[1] == "the" || r[1] <= id) && (r[2] == "the" || id <= r[2]) })
	}
	last := number(`writes after log entry (\d+)`, 1<<63)
	var runAgain, lostResources uint64
	for _, w := range writes {
		if w.createdAt > last {
			break
		}
		rec, err := m.Lookup("default", w.key)
		orFatal(t, err)
		switch {
		case w.expired:
		case rec == nil:
			runAgain++
		case strings.Contains(said, "Lost: "+w.key+" "):
			if rec.State != fsm.State_UNKNOWN || rec.OnLapse != fsm.OnLapse_BLOCK {
				t.Errorf("the lost key %s is not blocked: %v", w.key, rec)
			}
		case rec.Response == nil:
			t.Errorf("%s has lost its response", w.key)
		default:
			if body, err := rec.Response.Plain(); string(body) != w.body {
				t.Errorf("%s has the response %.100q, %v", w.key, body, err)
			}
		}
		resource, err := m.Resource("default", w.id)
		orFatal(t, err)
		switch {
		case resource != nil && w.deletedAt != 0 && w.deletedAt <= last:
			t.Errorf("the deleted resource %s is back", w.id)
		case resource == nil && w.deletedAt == 0:
			if lostResources++; !reported(w.id) {
				t.Errorf("the resource %s is lost, and not reported", w.id)
			}
		}
	}
	if runAgain > number(`(\d+) keys whose names are lost`, 0) || lostResources > number(`and (\d+) resources`, 0) {
		t.Errorf("%d keys would run again, and %d resources are lost", runAgain, lostResources)
	}
}
