package system

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/process"
)

// pasteLocally runs commands on a local cluster with a directory and ports of its own.
func pasteLocally(t *testing.T, blocks []pasted, replace ...string) []string {
	t.Helper()
	base := freePorts()
	for i := range 4 {
		replace = append(replace, fmt.Sprint(":", 8000+i), fmt.Sprint(":", base+i))
	}
	env := append(os.Environ(), "ONCED_CLUSTER_DIR="+filepath.Join(t.TempDir(), "a cluster"), "ONCED_UPSTREAM=",
		fmt.Sprint("ONCED_HTTP_BASE=", base), fmt.Sprint("ONCED_RAFT_BASE=", base+4), fmt.Sprint("ONCED_GATEWAY_BASE=", base+8))
	return paste(t, blocks, env, strings.NewReplacer(append(replace, ":9000", fmt.Sprint(":", base+8))...))
}

// statuses returns the status of each response that curl -i has printed, with a + for a replay.
func statuses(printed string) (all []string) {
	for _, m := range regexp.MustCompile(`(?s)HTTP/1.1 (\d+).*?\r\n\r\n`).FindAllStringSubmatch(printed, -1) {
		if strings.Contains(strings.ToLower(m[0]), "idempotent-replayed: true") {
			m[1] += "+"
		}
		all = append(all, m[1])
	}
	return all
}

// startCommands returns the commands of docs/start.md: those for the local cluster, and those for the binary alone.
func startCommands(t *testing.T) (tutorial, byHand []pasted) {
	t.Helper()
	blocks := pastedFrom(t, "../../../docs/start.md")
	at := slices.IndexFunc(blocks, func(b pasted) bool { return strings.HasPrefix(b.commands, "go build ") })
	if at < 1 {
		t.Fatal("docs/start.md must show the local cluster, and then go build")
	}
	return blocks[:at:at], blocks[at:]
}

func TestTheTutorialAndTheHTTPAPICanBePasted(t *testing.T) {
	if testing.Short() {
		t.Skip("the README's test starts a cluster by the script, too")
	}
	needs.Program(t, "haproxy", "haproxy")
	t.Parallel()
	tutorial, _ := startCommands(t)
	// On a busy machine, a key of the load could expire between its two requests. So the short TTL ends before the load.
	load := slices.IndexFunc(tutorial, func(b pasted) bool { return strings.Contains(b.commands, "scripts/cluster load") })
	tutorial = slices.Insert(tutorial, load, pasted{commands: "scripts/cluster up --ttl 1m\n"})
	last := len(tutorial) - 1                                                                   // it stops the cluster
	resources := slices.DeleteFunc(pastedFrom(t, "../../../docs/resources.md"), storesAWebhook) // that has a test of its own
	blocks := slices.Concat(tutorial[:last], []pasted{{commands: "scripts/cluster up >/dev/null\n"}},
		resources, pastedFrom(t, "../../../docs/import.md"), tutorial[last:],
		[]pasted{{commands: "if curl -s http://127.0.0.1:8000/livez; then exit 1; fi\ntest ! -e \"$ONCED_CLUSTER_DIR\"\n"}})
	printed := strings.Join(pasteLocally(t, blocks, "scripts/chaos failover", "true"), "") // the README's test runs it
	want := []string{"201", "201+", "201", "201", "409", "201", "201+", "201", "204", "204", "410", "201", "409", "201", "409"}
	if got := statuses(printed); !slices.Equal(got, want) || !strings.Contains(printed, "\nOK: ") || !strings.Contains(printed, " api apis/n") {
		t.Errorf("the responses are %v, want %v, a good verdict of the load, and HAProxy's log:\n%s", got, want, printed)
	}
	if !strings.Contains(printed, "\npassed") {
		t.Errorf("the example must pass the client test:\n%s", printed)
	}
}

func startsThreeNodes(b pasted) bool { return strings.Contains(b.commands, "serve --peers") }

func TestTheBinaryAloneStartsThreeNodes(t *testing.T) {
	t.Parallel()
	blocks := pastedFrom(t, "../../../docs/start.md")
	start, raft := blocks[slices.IndexFunc(blocks, startsThreeNodes)], freePorts()
	printed := pasteLocally(t, []pasted{start, {commands: `
for node in 127.0.0.1:8002 127.0.0.1:8003; do curl -i http://$node/create -d '{"idempotencyKey":"k","data":1}'; done
kill $n1 $n2 $n3
`}}, "bin/onced", fmt.Sprintf("%q", built(t, binary)), "data-n", `"$ONCED_CLUSTER_DIR"/n`, "--wait 30s", "--wait 90s",
		":7001", fmt.Sprint(":", raft), ":7002", fmt.Sprint(":", raft+1), ":7003", fmt.Sprint(":", raft+2))
	if strings.Count(printed[0], " follower ") != 2 || !slices.Equal(statuses(printed[1]), []string{"201", "201+"}) {
		t.Errorf("want a leader, two followers, and a replay at another node:\n%s", printed)
	}
}

// The cluster has TLS here, and HAProxy gets gateways after its start, as the tutorial's has neither.
func TestTheLoadOutlastsThreeLeaders(t *testing.T) {
	if testing.Short() {
		t.Skip("the README's test kills one leader under load")
	}
	needs.Program(t, "haproxy", "haproxy")
	t.Parallel()
	printed := pasteLocally(t, []pasted{{commands: `
out=$ONCED_CLUSTER_DIR.out
two_more_lines() { local n; n=$(wc -l <"$out"); for _ in {1..1200}; do (($(wc -l <"$out") < n + 2)) || return 0; sleep 0.1; done; false; }
scripts/cluster up --secure --balancer
touch "$out"
scripts/cluster load --for 10m --clients 2 >>"$out" & load=$!
for _ in 1 2 3; do two_more_lines; scripts/cluster kill leader; two_more_lines; scripts/cluster up; done
scripts/cluster pause leader; two_more_lines; scripts/cluster resume
kill -INT $load
wait $load || { cat "$out" >&2; false; }
cat "$out"
curl -i http://127.0.0.1:8000/create -H "Authorization: Bearer $(<"$ONCED_CLUSTER_DIR/example.token")" -d '{"idempotencyKey":"k","data":1}'
scripts/cluster up --upstream http://127.0.0.1:8001
curl -s http://127.0.0.1:9000/ >/dev/null
scripts/cluster down --wipe
`}})[0]
	if strings.Count(printed, "\nKilled n") != 3 || !strings.Contains(printed, "\nOK: ") || !slices.Equal(statuses(printed), []string{"201"}) {
		t.Errorf("want three kills, a good verdict, and 201 through HAProxy:\n%s", printed)
	}
}

// Two nodes that are clusters of their own create a resource each. The load runs until its column DIFFERED
// shows that, since the library avoids a node that has seemed to hang for some seconds.
func TestTheLoadFailsIfResponsesDiffer(t *testing.T) {
	t.Parallel()
	raft := freePorts()
	printed := pasteLocally(t, []pasted{{commands: fmt.Sprintf(`
onced=%q
"$onced" serve --data-dir "$ONCED_CLUSTER_DIR/1" --http-addr 127.0.0.1:8001 --raft-addr 127.0.0.1:%d & one=$!
"$onced" serve --data-dir "$ONCED_CLUSTER_DIR/2" --http-addr 127.0.0.1:8002 --raft-addr 127.0.0.1:%d & two=$!
"$onced" status --addr 127.0.0.1:8001 --wait 90s
"$onced" status --addr 127.0.0.1:8002 --wait 90s
load=$ONCED_CLUSTER_DIR/load
go build -o "$load" ./examples/load
"$load" --nodes 127.0.0.1:8001,127.0.0.1:8002 --for 2m --clients 1 >"$load.out" 2>&1 & running=$!
until grep -qE ' ms +[0-9]+ +[1-9][0-9]*$' "$load.out"; do kill -0 $running; sleep 0.1; done
kill -INT $running
wait $running || echo "status $?" >>"$load.out"
cat "$load.out"
kill $one $two
`, built(t, binary), raft, raft+1)}})[0]
	if !regexp.MustCompile(`(?s)\nFAIL: .* and [1-9]\d* got differing responses.*the responses differ for key .*\nstatus 1\n`).MatchString(printed) {
		t.Errorf("the load printed:\n%s", printed)
	}
}

// With set -m, restart is a job as in a terminal, where Ctrl-C signals the job's process group.
func TestCtrlCInARestartReachesNoNode(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts a cluster")
	}
	t.Parallel()
	printed := pasteLocally(t, []pasted{{commands: fmt.Sprintf(`
export ONCED_CLUSTER_BINARY=%q
trap 'scripts/cluster down --wipe' EXIT
scripts/cluster up
set -m; scripts/cluster restart leader & job=$!; set +m
wait $job
if kill -INT -- -$job; then echo "a node is in the job's process group" >&2; exit 1; fi
scripts/cluster logs
`, built(t, binary))}})[0]
	if !regexp.MustCompile(`level=INFO msg="leader elected".* leader=n\d term=[1-9]`).MatchString(printed) {
		t.Errorf("no log names the leader:\n%s", printed)
	}
}

func TestAWipeRemovesOnlyWhatTheScriptWrites(t *testing.T) {
	t.Parallel()
	printed := pasteLocally(t, []pasted{{commands: `
mkdir -p "$ONCED_CLUSTER_DIR"/{n1,n1.bak,g1}
touch "$ONCED_CLUSTER_DIR"/{n1,g1,my}.log
echo "$ONCED_HTTP_BASE $ONCED_RAFT_BASE $ONCED_GATEWAY_BASE" >"$ONCED_CLUSTER_DIR/ports"
scripts/cluster down --wipe >/dev/null
ls "$ONCED_CLUSTER_DIR"
`}})[0]
	if left := strings.Fields(printed); !slices.Equal(left, []string{"g1", "my.log", "n1.bak"}) {
		t.Errorf("the files are %q", left)
	}
}

// copyOfScripts returns a copy of the directory scripts.
func copyOfScripts(t *testing.T) string {
	dir := filepath.Join(t.TempDir(), "scripts")
	orFatal(t, os.CopyFS(dir, os.DirFS("../../../scripts")))
	orFatal(t, os.WriteFile(filepath.Join(dir, "../go.mod"), []byte("module empty\ngo 1.27.0\n"), 0o644)) // the scripts read its version
	return dir
}

// The copies have no sources beside them, so a script that did its work would fail.
func TestHelpOnlyPrintsTheUsage(t *testing.T) {
	dir := copyOfScripts(t)
	commands := []string{"manifests", "manifests out", "mutants", "mutants --check", "picture", "release", "release out"}
	for name := range strings.FieldsSeq("up load down status kill pause resume restart logs demo") {
		commands = append(commands, "cluster "+name)
	}
	for _, command := range commands {
		for _, flag := range []string{"-h", "--help"} {
			args := strings.Fields("scripts/" + command + " " + flag)
			script := exec.Command("bash", args...)
			script.Dir = filepath.Dir(dir)
			if out, err := script.CombinedOutput(); err != nil || !strings.Contains(string(out), args[0]+" ") {
				t.Errorf("%s: %v: %s", args, err, out)
			}
		}
	}
}

// For "exec program 9>&-", macOS's bash 3.2 saves a copy of the descriptor, which the program inherits.
// A node would then hold the lock of scripts/cluster for as long as it runs.
func TestNoScriptClosesADescriptorInTheExecOfAProgram(t *testing.T) {
	leaks := regexp.MustCompile(`(?m)^[^#\n]*\bexec +(?:[^\s\d<>].*\d[<>]&-|\d[<>]&- +["$/a-z]).*`)
	scripts := os.DirFS("../../../scripts")
	orFatal(t, fs.WalkDir(scripts, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := fs.ReadFile(scripts, name)
		for _, line := range leaks.FindAllString(strings.ReplaceAll(string(text), "\\\n", ""), -1) {
			t.Errorf("scripts/%s: close the descriptor on a line of its own, before:\n%s", name, line)
		}
		return err
	}))
}

// Debian's sh is dash, and macOS's is bash in POSIX mode. The copies have no sources, so those that build
// a tool end there.
func TestTheScriptsCanBeCalledWithSh(t *testing.T) {
	dir := copyOfScripts(t)
	for command, want := range map[string]string{
		"cluster down": "Nothing was running", "test nothing": "there is no check nothing", "release": "use a clone",
		"chaos": "Building bin/", "simulate": "Building bin/", "bench": "Building bin/",
		"mutants -h": "Runs the mutation tests", "manifests -h": "Generates", "picture -h": "Takes the pictures",
	} {
		for _, shell := range []string{"sh", "bash --posix"} {
			args := strings.Fields(shell + " scripts/" + command)
			script := exec.Command(args[0], args[1:]...)
			script.Dir = filepath.Dir(dir)
			if out, err := script.CombinedOutput(); !strings.Contains(string(out), want) {
				t.Errorf("%s does not say %q: %v: %s", args, want, err, out)
			}
		}
	}
}

// Git for Windows sets core.autocrlf.
func TestAScriptRunsInACloneWithAutoCRLF(t *testing.T) {
	needs.Program(t, "git", "git")
	clone := exec.Command("bash", "-ec", `cp .gitattributes "$0"; cp scripts/cluster "$0"; cd "$0"
git init -q; git add .; rm cluster; git -c core.autocrlf=true checkout cluster; ./cluster help`, t.TempDir())
	clone.Dir = "../../.."
	if out, err := clone.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// The test holds the lock as another call would. It uses a copy of the script, so that no other test waits.
func TestACallOfTheClusterScriptWaitsForAnother(t *testing.T) {
	script := filepath.Join(copyOfScripts(t), "cluster")
	other, err := os.Open(script)
	orFatal(t, err)
	defer other.Close()
	orFatal(t, syscall.Flock(int(other.Fd()), syscall.LOCK_EX))

	down := &process.Process{}
	down.EndWith(t, "down")
	orFatal(t, down.Start(exec.Command("bash", script, "down")))
	eventually.True(t, "a line of output", func() bool { return strings.Contains(down.Log.String(), ".\n") })
	if said := down.Log.String(); !strings.HasSuffix(said, "Waiting for another call of scripts/cluster to end.\n") {
		t.Fatalf("it does not wait: %s", said)
	}
	other.Close()
	if status, err := down.Wait(); status != 0 || err != nil {
		t.Errorf("it ends with status %d, %v", status, err)
	}
}

func TestAnOldGoIsToldTheVersionThatIsNeeded(t *testing.T) {
	dir := t.TempDir()
	for version, isOld := range map[string]bool{"1.9.7": true, "1.20": true, "1.26.12": true, "1.27.0": false, "1.100.1": false} {
		// Inside a module, Go downloads the release that go.mod names, and reports that one.
		program := "#!/bin/sh\nv=" + version + "\n[ ! -f go.mod ] || v=1.27.0\necho go version go$v linux/amd64\n"
		orFatal(t, os.WriteFile(filepath.Join(dir, "go"), []byte(program), 0o755))
		said, err := exec.Command("bash", "-c", `cd ../../.. && PATH=$0:$PATH root=$PWD && . scripts/env`, dir).CombinedOutput()
		if (err != nil) != isOld || strings.Contains(string(said), "is too old: install Go 1.27 or newer") != isOld {
			t.Errorf("Go %s: %v: %s", version, err, said)
		}
	}
}
