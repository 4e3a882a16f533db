// Package clients tests the clients for other languages. Each is packed and installed from its
// archive. Then a worker process (testdata) calls it on real clusters, as the tests say.
package clients

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/markdown"
	"github.com/onced/onced/internal/tests/process"
)

// TestClients runs if ONCED_CLIENTS lists the installed languages: "node python". scripts/test
// clients sets it.
func TestClients(t *testing.T) {
	named := strings.Fields(os.Getenv("ONCED_CLIENTS"))
	if len(named) == 0 {
		t.Skip("scripts/test clients runs this")
	}
	plain, secure := layOut(t), layOut(t)
	steps := []func() error{
		func() error { return plain.script("up") },
		func() error { return secure.script("up", "--secure") },
	}
	var languages []language
	if slices.Contains(named, "node") {
		dir := t.TempDir()
		steps = append(steps, func() error { return installNode(dir) })
		languages = append(languages, language{name: "node", dir: dir, command: []string{"node", "worker.mjs"}, bundled: []string{"--conditions=module"}})
	}
	if slices.Contains(named, "python") {
		dir := t.TempDir()
		// One pip at a time: under pyenv, each deletes files of the other.
		steps = append(steps, func() error {
			return errors.Join(installPython(dir), installFromSource(t.TempDir()), installWithoutLinks(t.TempDir()), installCopiesAlone(t.TempDir()), installEditable(t.TempDir()))
		})
		python := language{name: "python", dir: dir, env: []string{"PYTHONPATH=" + dir}, command: []string{"python3", "worker.py"}}
		languages = append(languages, python)
		python.name, python.config = "asyncio", map[string]any{"asyncio": true}
		languages = append(languages, python)
	}
	inGo := t.TempDir()
	steps = append(steps, func() error { return buildSurfaces(inGo) })
	together(t, steps...)
	secure.config["caFile"], secure.config["tokenFile"] = secure.dir+"/ca.pem", secure.dir+"/example.token"

	// Coroutines use the same code as threads to reach a cluster.
	direct := slices.DeleteFunc(slices.Clone(languages), func(l language) bool { return l.name == "asyncio" })
	withGo := append(slices.Clone(languages), surface("do", inGo))
	t.Run("all", func(t *testing.T) {
		t.Run("plain", func(t *testing.T) {
			t.Parallel()
			testCluster(t, plain, languages)
		})
		t.Run("TLS", func(t *testing.T) {
			t.Parallel()
			testCluster(t, secure, direct)
		})
		t.Run("resources", func(t *testing.T) {
			t.Parallel()
			testLostCreates(t, plain, direct)
			testOlderNode(t, languages)
		})
		for _, l := range direct {
			t.Run("other programs, "+l.name, func(t *testing.T) {
				t.Parallel()
				testForeignSuccess(t, plain, l)
				testForeignRefusal(t, plain, l)
				testLastWords(t, plain, l)
				testLastErrorPage(t, plain, l)
				testRefusalAfterLostResponse(t, plain, l)
				testUnknownCA(t, plain, l)
				testFirstNode(t, plain, l)
			})
		}
		for _, l := range languages {
			t.Run("the queue, "+l.name, func(t *testing.T) {
				t.Parallel()
				testQueue(t, plain, l)
			})
			t.Run("the longest times, "+l.name, func(t *testing.T) {
				t.Parallel()
				testLongestTimes(t, plain, l)
			})
		}
		for _, l := range direct {
			t.Run("surroundings, "+l.name, func(t *testing.T) {
				t.Parallel()
				testSurroundings(t, plain, l)
			})
			t.Run("an overload, "+l.name, func(t *testing.T) {
				t.Parallel()
				testOverload(t, plain, l)
			})
			t.Run("a restart, "+l.name, func(t *testing.T) {
				t.Parallel()
				testRestart(t, l)
			})
		}
		for _, l := range withGo {
			t.Run("a follower, "+l.name, func(t *testing.T) {
				t.Parallel()
				testFollowerOutlastsItsTimeout(t, plain, l)
				testFollowerDoesNotSpin(t, l)
				testIdleFollower(t, l)
				testRefusedFollower(t, plain, secure, l)
			})
		}
		t.Run("batches in Python", func(t *testing.T) {
			t.Parallel()
			testPythonBatches(t, direct)
		})
		t.Run("followers at an older node", func(t *testing.T) {
			t.Parallel()
			testNodeWithoutFollowers(t, withGo)
		})
		t.Run("a slow cluster", func(t *testing.T) {
			t.Parallel()
			testSlowCluster(t, plain, direct)
		})
		t.Run("Go", func(t *testing.T) {
			t.Parallel()
			testSurfaces(t, plain, inGo)
		})
		t.Run("the same purchase", func(t *testing.T) {
			t.Parallel()
			testSame(t, plain, withGo)
		})
		t.Run("the release before", func(t *testing.T) {
			t.Parallel()
			testReleased(t, plain, append(direct, surface("do", inGo)))
		})
		t.Run("examples", func(t *testing.T) {
			t.Parallel()
			testExamples(t, plain, languages)
		})
		t.Run("the caller's code", func(t *testing.T) {
			t.Parallel()
			testCallersCode(t, plain, direct)
		})
		t.Run("lost claims", func(t *testing.T) {
			t.Parallel()
			testLostClaims(t, plain, languages)
		})
		t.Run("late grants", func(t *testing.T) {
			t.Parallel()
			testLateGrants(t, plain, direct)
		})
		t.Run("credentials", func(t *testing.T) {
			t.Parallel()
			testCredentials(t, secure, direct)
		})
		t.Run("settings", func(t *testing.T) {
			t.Parallel()
			testSettings(t, secure, direct)
		})
		t.Run("an outage", func(t *testing.T) {
			t.Parallel()
			testOutage(t, plain, direct)
		})
		t.Run("a silent node", func(t *testing.T) {
			t.Parallel()
			testSilentNode(t, plain, direct)
		})
		t.Run("half dead", func(t *testing.T) {
			t.Parallel()
			testNames(t, plain, direct)
			testCutOffNode(t, plain, direct)
		})
		t.Run("the usual port", func(t *testing.T) {
			t.Parallel()
			testUsualPort(t, plain, direct)
		})
	})
	t.Run("resources, and a leader that hangs", func(t *testing.T) { testResources(t, languages) })
	t.Run("holds and followers", func(t *testing.T) { testHoldsAndFollowers(t, withGo) })
	t.Run("short deadlines", func(t *testing.T) { testShortDeadlines(t, plain, direct) })
	t.Run("sign-ups", func(t *testing.T) { testSignUps(t, direct) })
	for _, l := range direct {
		t.Run("scripts/chaos client, "+l.name, func(t *testing.T) { testChaos(t, l) })
	}
	t.Run("kept connections", func(t *testing.T) { testKeptConnections(t, plain, secure, direct) })
	t.Run("a mute node", func(t *testing.T) { testMuteNode(t, secure, direct) })
	t.Run("no leader", func(t *testing.T) { testNoLeader(t, plain, direct) })
	for name, c := range map[string]*cluster{"plain": plain, "TLS": secure} {
		t.Run("the leader dies, "+name, func(t *testing.T) { testLeaderDies(t, c, direct) })
	}
}

// installNode packs the Node client, and installs it into dir. scripts/test has run npm ci.
func installNode(dir string) error {
	if _, err := execute("node", nil, "npm", "pack", "--pack-destination", dir); err != nil {
		return err
	}
	archives, err := filepath.Glob(dir + "/onced-*.tgz")
	if err != nil || len(archives) != 1 {
		return fmt.Errorf("npm pack made %q: %w", archives, err)
	}
	if err := os.WriteFile(dir+"/package.json", []byte(`{"type":"module"}`), 0o600); err != nil {
		return err
	}
	if _, err := execute(dir, nil, "npm", "install", archives[0]); err != nil {
		return err
	}
	installed := dir + "/node_modules/onced"
	if err := checkManual(installed, "README.md", "doc/clients/node/README.md"); err != nil {
		return err
	}
	return place(dir, "worker.mjs", installed, "LICENSE", "README.md", "ledger.sql", "dist/index.d.ts", "dist/module/index.js")
}

// packer is a Python with pip and hatchling. scripts/test clients provides one.
var packer = cmp.Or(os.Getenv("PYTHON_PACKER"), "python3")

// pipInstall installs the Python client into dir, without the network.
func pipInstall(dir string, what ...string) error {
	_, err := execute("python", nil, append([]string{packer, "-m", "pip", "install", "--no-index", "--no-build-isolation", "--no-compile", "--disable-pip-version-check", "--target", dir}, what...)...)
	return err
}

// installPython installs the sdist, which pip first turns into a wheel.
func installPython(dir string) error {
	if _, err := execute("python", nil, packer, "-B", "-m", "hatchling", "build", "--target", "sdist", "--directory", dir); err != nil {
		return err
	}
	archives, err := filepath.Glob(dir + "/onced-*.tar.gz")
	if err != nil || len(archives) != 1 {
		return fmt.Errorf("hatchling made %q: %w", archives, err)
	}
	if err := pipInstall(dir, archives[0]); err != nil {
		return err
	}
	return checkPython(dir)
}

// installFromSource installs the directory, as the README says.
func installFromSource(dir string) error {
	if err := pipInstall(dir, "."); err != nil {
		return err
	}
	return checkPython(dir)
}

// installWithoutLinks installs from a checkout that has a text file in place of the symbolic link, as
// Git on Windows makes it.
func installWithoutLinks(dir string) error {
	const checkOut = `mkdir -p "$0/clients/python" "$0/client" && cp ../client/ledger.sql "$0/client" && cd python &&
		cp -R LICENSE README.md *.py *.toml onced "$0/clients/python" &&
		rm "$0/clients/python/onced/ledger.sql" && printf ../../../client/ledger.sql >"$0/clients/python/onced/ledger.sql"`
	if _, err := execute(".", nil, "sh", "-c", checkOut, dir); err != nil {
		return err
	}
	if err := pipInstall(dir+"/installed", dir+"/clients/python"); err != nil {
		return err
	}
	_, err := execute(dir, nil, "cmp", "client/ledger.sql", "installed/onced/ledger.sql")
	return err
}

// installCopiesAlone installs copies of the directory in another project, whose own files must stay out of
// the package. A copy that has only the link to the SQL, or its path, is installed without the SQL.
func installCopiesAlone(dir string) error {
	const vendor = `mkdir -p "$0/client" "$0/vendor" && echo "-- the project's own" >"$0/client/ledger.sql" &&
		cp -RL python "$0/vendor/whole" && cp -RL python "$0/vendor/link" && cp -RL python "$0/vendor/path" &&
		ln -sf ../nowhere "$0/vendor/link/onced/ledger.sql" && printf ../../../client/ledger.sql >"$0/vendor/path/onced/ledger.sql"`
	if _, err := execute(".", nil, "sh", "-c", vendor, dir); err != nil {
		return err
	}
	for _, name := range []string{"whole", "link", "path"} {
		if err := pipInstall(dir+"/"+name, dir+"/vendor/"+name); err != nil {
			return err
		}
	}
	for _, without := range []string{"link", "path", "vendor/link", "vendor/path"} { // installed, or imported in place
		_, err := execute(dir, []string{"PYTHONPATH=" + without}, "python3", "-c", "import onced; onced.ledger_sql()")
		if said := fmt.Sprint(err); !strings.Contains(said, "FileNotFoundError") || !strings.Contains(said, "Copy client/ledger.sql") {
			return fmt.Errorf("ledger_sql() in %s names no remedy: %s", without, said)
		}
	}
	_, err := execute(".", nil, "sh", "-c", `cmp ../client/ledger.sql "$0/whole/onced/ledger.sql" && test ! -e "$0/link/onced/ledger.sql" && test ! -e "$0/path/onced/ledger.sql"`, dir)
	return err
}

func checkPython(dir string) error {
	found, err := filepath.Glob(dir + "/onced-*.dist-info")
	if err != nil || len(found) != 1 {
		return fmt.Errorf("pip installed %q: %w", found, err)
	}
	about := filepath.Base(found[0])
	if err := checkManual(dir, about+"/METADATA", "onced/doc/clients/python/README.md"); err != nil {
		return err
	}
	return place(dir, "worker.py", dir, "onced/py.typed", "onced/ledger.sql", about+"/licenses/LICENSE")
}

// installEditable makes Python use the source files directly.
func installEditable(dir string) error {
	if err := pipInstall(dir, "--editable", "."); err != nil {
		return err
	}
	here, err := filepath.Abs("python/onced/__init__.py")
	if err != nil {
		return err
	}
	used, err := execute(dir, nil, "python3", "-c", "import site; site.addsitedir('.'); import onced; print(onced.__file__)")
	if err == nil && strings.TrimSpace(used) != here {
		err = fmt.Errorf("an editable install uses %s, want %s", used, here)
	}
	return err
}

// checkManual checks that the README of an installed client names its manual, and that the links work
// in every packed page.
func checkManual(installed, readme, manual string) error {
	text, err := os.ReadFile(filepath.Join(installed, readme))
	if err != nil {
		return err
	}
	if !strings.Contains(string(text), "`"+manual+"`") {
		return fmt.Errorf("the installed %s does not name %s", readme, manual)
	}
	if _, err := os.Stat(filepath.Join(installed, manual)); err != nil {
		return err
	}
	return markdown.CheckLinks(filepath.Join(installed, manual, "../../.."))
}

// place copies a worker next to an installed client, and checks that the client has these files.
func place(dir, worker, installed string, files ...string) error {
	for _, file := range files {
		if _, err := os.Stat(filepath.Join(installed, file)); err != nil {
			return fmt.Errorf("what was installed is not whole: %w", err)
		}
	}
	source, err := os.ReadFile("testdata/" + worker)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, worker), source, 0o600)
}

var (
	value = outcome{"value": map[string]any{"id": "ch_1", "items": []any{nil, true, 1.5, "grüße 😀"}}}
	large = outcome{"value": strings.Repeat("x", 2<<20)}
	block = options{"onLapse": "block"}
	retry = options{"onLapse": "retry"}
	// cancel is not the outcome of any work: the call cancels the key.
	cancel = outcome{"cancel": true}
	none   outcome // the work must not run
)

// cases are sequences of calls with the same key, and the expected events of each call.
var cases = []struct {
	name  string
	calls []sequel
}{
	{"a result", []sequel{
		{nil, value, []string{"began 1", "returned " + encode(value["value"])}},
		{nil, none, []string{"returned " + encode(value["value"])}},
	}},
	{"no result", []sequel{
		{nil, outcome{}, []string{"began 1", "returned null"}},
		{nil, none, []string{"returned null"}},
	}},
	{"an error", []sequel{
		{nil, outcome{"fail": true}, []string{"began 1", "threw OutcomeUnknown outcome-unknown"}},
		{block, none, []string{"threw OutcomeUnknown outcome-unknown"}},
	}},
	{"an error, and another try", []sequel{
		{retry, outcome{"fail": true}, []string{"began 1", "threw OutcomeUnknown outcome-unknown"}},
		{retry, value, []string{"began 2", "returned " + encode(value["value"])}},
	}},
	{"nothing done", []sequel{
		{nil, outcome{"nothingDone": true}, []string{"began 1", "threw NothingDone"}},
		{nil, value, []string{"began 1", "returned " + encode(value["value"])}},
	}},
	{"another fingerprint", []sequel{
		{options{"fingerprint": "amount=1"}, value, []string{"began 1", "returned " + encode(value["value"])}},
		{options{"fingerprint": "amount=2"}, none, []string{"threw KeyReused key-reused"}},
	}},
	{"a large result", []sequel{
		{nil, large, []string{"began 1", "returned " + encode(large["value"])}},
		{nil, none, []string{"threw ResponseNotKept response-not-kept"}},
	}},
	{"a cancelled key", []sequel{
		{nil, cancel, []string{"returned null"}},
		{nil, none, []string{"threw Cancelled cancelled"}},
		{nil, cancel, []string{"returned null"}},
	}},
	{"a key to cancel that is done", []sequel{
		{nil, value, []string{"began 1", "returned " + encode(value["value"])}},
		{nil, cancel, []string{"threw Completed completed"}},
		{nil, none, []string{"returned " + encode(value["value"])}},
	}},
	{"a key to cancel that is unknown", []sequel{
		{nil, outcome{"fail": true}, []string{"began 1", "threw OutcomeUnknown outcome-unknown"}},
		{nil, cancel, []string{"threw OutcomeUnknown outcome-unknown"}},
	}},
	{"settled as done", []sequel{
		{options{"settle": "done"}, outcome{"fail": true}, []string{"began 1", "threw OutcomeUnknown outcome-unknown"}},
		{options{"settle": "later"}, none, []string{`returned {"settled":1}`}},
		{nil, none, []string{`returned {"settled":1}`}},
	}},
	{"settled as not done", []sequel{
		{nil, outcome{"fail": true}, []string{"began 1", "threw OutcomeUnknown outcome-unknown"}},
		{options{"settle": "nothing done"}, value, []string{"began 1", "returned " + encode(value["value"])}},
	}},
	{"not settled", []sequel{
		{nil, outcome{"fail": true}, []string{"began 1", "threw OutcomeUnknown outcome-unknown"}},
		{options{"settle": "no response", "wait": "300ms"}, none, []string{"threw OutcomeUnknown outcome-unknown"}},
	}},
	{"a time", misfit("time")},
	{"not a number", misfit("not a number")},
	{"a set", misfit("set")},
	{"misuse", []sequel{
		{options{"lease": "30"}, none, []string{"threw OncedError bad-request"}},
		{options{"lease": "2h"}, none, []string{"threw OncedError bad-request"}},
		{options{"wait": "soon"}, none, []string{"threw OncedError bad-request"}},
		{options{"onLapse": "never"}, none, []string{"threw OncedError bad-request"}},
		{options{"onLapse": "retry", "settle": "done"}, none, []string{"threw OncedError bad-request"}},
		{options{"same": []any{1.5}}, none, []string{"threw OncedError bad-request"}},
		{options{"sameThen": "refuse"}, none, []string{"threw OncedError bad-request"}},
	}},
}

// sequel is a call, the outcome of its work, and the expected events.
type sequel struct {
	options options
	does    outcome
	reports []string
}

func misfit(name string) []sequel {
	return []sequel{
		{nil, outcome{"misfit": name}, []string{"began 1", "threw ResponseNotKept response-not-kept"}},
		{nil, none, []string{"threw ResponseNotKept response-not-kept"}},
	}
}

// testCluster runs the cases with the workers of all languages. Each retry comes from the next
// worker.
func testCluster(t *testing.T, c *cluster, languages []language) {
	for i, l := range languages {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			first, second := l.start(t, c, nil), languages[(i+1)%len(languages)].start(t, c, nil)
			for _, tc := range cases {
				for n, s := range tc.calls {
					w := []*worker{first, second}[n%2]
					key := l.name + "/" + strings.ReplaceAll(tc.name, " ", "-")
					todo, retryable := "`onced key resolve`", false
					if s.options["onLapse"] == "retry" {
						todo, retryable = "the next call does the work again", true
					} else if s.options["settle"] != nil {
						todo, retryable = "the next call asks settle", true
					}
					e := w.once(key, s.options, s.does).wants(s.reports...)
					if e.Name == "OutcomeUnknown" && !(strings.Contains(e.Message, key) && strings.Contains(e.Message, todo) && e.Retryable == retryable) {
						t.Errorf("the error does not name its key, or what to do: %s (retryable: %t)", e.Message, e.Retryable)
					}
				}
			}
			first.once("two words", nil, none).wants("threw OncedError key-invalid")
			first.once("..", nil, outcome{"nothingDone": true}).wants("began 1", "threw NothingDone")
			testAtOnce(t, l, c, first, second)
		})
	}
}

// testSame: the same values are the same purchase, whichever client sends them.
func testSame(t *testing.T, c *cluster, languages []language) {
	same, guest := []any{"Zoë & \u2028😀", 7, 1<<53 - 1}, []any{"Zoë", nil}
	languages[0].start(t, c, nil).once("same", options{"same": same}, value).wants("began 1", "returned "+encode(value["value"]))
	for _, l := range languages {
		w, key := l.start(t, c, nil), "same/"+l.name
		e := w.once(key, options{"same": same, "sameThen": "refuse"}, none).wants("threw SameRequest same-request")
		if e.State != "completed" || time.Since(e.CreatedAt).Abs() > patience {
			t.Errorf("%s: the earlier call is %q, and began at %v", l.name, e.State, e.CreatedAt)
		}
		replay := w.once(key, options{"same": same, "sameWithin": "1m"}, none).wants("threw SameRequest same-request")
		if l.name != "do" && (e.Replayed || !replay.Replayed) { // Go's worker does not report it
			t.Errorf("%s: the refusal is %#v, and its replay %#v", l.name, e, replay)
		}
		second := w.once(key, options{"same": same, "sameThen": "refuse", "allowSame": e.Operation}, value)
		if began := second.wants("began 1"); began.SameAs != e.Operation {
			t.Errorf("%s: the work learns of %q, not of %q", l.name, began.SameAs, e.Operation)
		}
		second.wants("returned " + encode(value["value"]))
		w.once(key+"/guest", options{"same": guest, "sameThen": "refuse"}, value).wants("began 1", "returned "+encode(value["value"]))
		testSecondCard(w, key)
	}
}

// testSecondCard: one card is declined, and the charge of the next one is lost. The app restarts and
// makes a new key. That is refused, and names the key with which the purchase goes on.
func testSecondCard(w *worker, key string) {
	w.t.Helper()
	pay := func(card, settle string, does outcome) *call {
		return w.once(key+card, options{"same": []any{key}, "sameThen": "refuse", "settle": settle}, does)
	}
	pay("/declined", "", outcome{"nothingDone": true}).wants("began 1", "threw NothingDone")
	pay("/lost", "", outcome{"fail": true}).wants("began 1", "threw OutcomeUnknown outcome-unknown")
	e := pay("/restarted", "nothing done", none).wants("threw SameRequest same-request")
	if e.Key != key+"/lost" || e.State != "unknown" {
		w.t.Errorf("the earlier call is %q, and %q", e.Key, e.State)
	}
	pay("/lost", "nothing done", value).wants("began 1", "returned "+encode(value["value"]))
	pay("/declined", "", none).wants("threw SameRequest same-request")
}

// testAtOnce: two processes call at the same time, and one dies or is paused while it works.
func testAtOnce(t *testing.T, l language, c *cluster, first, second *worker) {
	// If the lease was not renewed, the second call would find it expired.
	working := first.once(l.name+"/held", options{"lease": "3s"}, none)
	working.wants("began 1")
	refused := second.once(l.name+"/held", options{"wait": "4s"}, none)

	// A busy machine can use up a lease of 1 s before the work begins. These three expire side by side.
	dying, frozen := l.start(t, c, nil), l.start(t, c, nil)
	dying.once(l.name+"/crash-0", options{"lease": "3s", "onLapse": block["onLapse"]}, none).wants("began 1")
	dying.once(l.name+"/crash-1", options{"lease": "3s", "onLapse": "retry"}, none).wants("began 1")
	signal(t, dying, syscall.SIGKILL)
	overtaken := frozen.once(l.name+"/frozen", options{"lease": "3s", "onLapse": "retry"}, none)
	before := overtaken.wants("began 1")
	signal(t, frozen, syscall.SIGSTOP)

	second.once(l.name+"/crash-0", block, none).wants("threw OutcomeUnknown outcome-unknown")
	second.once(l.name+"/crash-1", retry, value).wants("began 2", "returned "+encode(value["value"]))
	taker := second.once(l.name+"/frozen", retry, none)
	if after := taker.wants("began 2"); after.Fence <= before.Fence {
		t.Errorf("the fence was %d, and then %d", before.Fence, after.Fence)
	}
	signal(t, frozen, syscall.SIGCONT)
	overtaken.wants("lost")
	overtaken.finish(value)
	overtaken.wants("threw OutcomeUnknown outcome-unknown")
	taker.finish(outcome{"value": 2})
	taker.wants("returned 2")

	refused.wants("threw InProgress in-progress")
	waiting := second.once(l.name+"/held", nil, none)
	working.finish(value)
	working.wants("returned " + encode(value["value"]))
	waiting.wants("returned " + encode(value["value"]))
}

func signal(t *testing.T, w *worker, s syscall.Signal) {
	t.Helper()
	if err := w.cmd.Process.Signal(s); err != nil {
		t.Error(err)
	}
}

// testLostClaims: calls lose their claims before the work begins. They release them, and the next
// call does the work. If the work has begun, nobody is asked about it until it ends.
func testLostClaims(t *testing.T, c *cluster, languages []language) {
	for _, l := range languages {
		for name, faults := range map[string]map[string]fault{
			"grant":   {"claim": {responseLost, always}},
			"renewal": {"claim": {responseLost, 1}, "renew": {responseLost, always}},
		} {
			t.Run(l.name+", "+name, func(t *testing.T) {
				t.Parallel()
				node, mend := c.faulty(t, maps.Clone(faults))
				key := l.name + "-lost-" + name
				l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "1s"}).once(key, nil, none).wants("threw Unavailable unavailable")
				mend()
				l.start(t, c, nil).once(key, nil, value).wants("began 1", "returned "+encode(value["value"]))
			})
		}
		t.Run(l.name+", until the lease expires", func(t *testing.T) {
			t.Parallel()
			node, _ := c.faulty(t, map[string]fault{"claim": {responseHeld, 3}}) // the client waits 0.3 s, 0.7 s and 1.3 s
			w := l.start(t, c, map[string]any{"nodes": []string{node}})
			w.once(l.name+"-lost-on-its-way", options{"lease": "1s"}, value).wants("began 1", "returned "+encode(value["value"]))
		})
		t.Run(l.name+", while the work runs", func(t *testing.T) {
			t.Parallel()
			node, _ := c.faulty(t, map[string]fault{"renew": {requestLost, always}})
			w, key := l.start(t, c, map[string]any{"nodes": []string{node}}), l.name+"-lost-at-work"
			// A grant that takes over a third of the lease needs a renewal, and the work would not begin.
			working := w.once(key, options{"lease": "3s"}, none)
			working.wants("began 1", "lost")
			w.once(key, options{"settle": "done", "wait": "2s"}, none).wants("threw OutcomeUnknown outcome-unknown")
			// Another client may be that of another tenant, whose key is the same by chance.
			w.once(key, options{"settle": "done", "anotherClient": true}, none).wants(`returned {"settled":1}`)
			working.finish(outcome{"value": map[string]int{"settled": 1}})
			working.wants(`returned {"settled":1}`)
		})
		t.Run(l.name+", not by one response of a proxy", func(t *testing.T) {
			t.Parallel()
			node, _ := c.faulty(t, map[string]fault{"renew": {notFound, 1}})
			key := l.name + "-not-lost"
			working := l.start(t, c, map[string]any{"nodes": []string{node}}).once(key, options{"lease": "3s"}, none)
			working.wants("began 1")
			l.start(t, c, nil).once(key, options{"wait": "4s"}, none).wants("threw InProgress in-progress")
			working.finish(value)
			working.wants("returned " + encode(value["value"]))
		})
		t.Run(l.name+", and settled by two calls", func(t *testing.T) {
			t.Parallel()
			w, key := l.start(t, c, nil), l.name+"-settled-twice"
			w.once(key, nil, outcome{"fail": true}).wants("began 1", "threw OutcomeUnknown outcome-unknown")
			w.once(key, options{"settle": "overtaken", "wait": "300ms"}, none).wants(`returned "settled first"`)
		})
		if l.name == "asyncio" {
			if out, err := execute("testdata", l.env, append([]string{"python3", "cancelled.py"}, c.nodes...)...); err != nil || out != "free\nfree\nunknown\n" {
				t.Errorf("after their event loops ended the keys are %q, %v", out, err)
			}
			slow, _ := c.faulty(t, map[string]fault{"claim": {respondLate, 1}})
			if out, err := execute("testdata", l.env, "python3", "interrupted.py", slow, c.nodes[1]); err != nil || out != "free\nfree\nfree\nfree\n" {
				t.Errorf("after the time of their jobs was over the keys are %q, %v", out, err)
			}
			if out, err := execute("testdata", l.env, "python3", "lookups.py", c.withoutKeepAlive(t), c.withoutKeepAlive(t), c.withoutKeepAlive(t)); err != nil || out != "lost\ngiven up\n" {
				t.Errorf("while lookups take long the claim is %q, %v", out, err)
			}
			lossy, _ := c.faulty(t, map[string]fault{"renew": {requestLost, always}})
			if out, err := execute("testdata", l.env, "python3", "processes.py", lossy); err != nil || out != "OutcomeUnknown outcome-unknown True\nsettled\n" {
				t.Errorf("from other processes comes %q, %v", out, err)
			}
		}
	}
}

// testCallersCode gives the clients arguments and work that their types rule out, and work that calls
// them for another key. The programs check the results themselves.
func testCallersCode(t *testing.T, c *cluster, languages []language) {
	for _, l := range languages {
		program := "callers" + filepath.Ext(l.command[1])
		if err := place(l.dir, program, l.dir); err != nil {
			t.Fatal(err)
		}
		if out, err := execute(l.dir, l.env, append([]string{l.command[0], program}, c.nodes...)...); err != nil || out != "ok\n" {
			t.Errorf("%s: %q, %v", l.name, out, err)
		}
	}
}

// testKeptConnections tests Python's connection pool. Node uses that of its standard library.
func testKeptConnections(t *testing.T, plain, secure *cluster, languages []language) {
	for _, l := range languages {
		if l.name != "python" {
			continue
		}
		for _, args := range [][]string{{plain.nodes[0]}, {secure.nodes[0], secure.dir + "/ca.pem", secure.dir + "/example.token"}} {
			if _, err := execute("testdata", l.env, append([]string{"python3", "connections.py"}, args...)...); err != nil {
				t.Error(err)
			}
		}
	}
}

// testPythonBatches has a cluster of its own, since it stores and lists thousands of resources.
func testPythonBatches(t *testing.T, languages []language) {
	for _, l := range languages {
		if l.name == "python" {
			l.run(t, "batches", clusterOf(process.StartCluster(t, 3)).nodes...)
		}
	}
}

// testLeaderDies kills the leader during calls. Each gets a response, and its work runs once.
func testLeaderDies(t *testing.T, c *cluster, languages []language) {
	var workers []*worker
	var held []*call
	for _, l := range languages {
		w := l.start(t, c, nil)
		workers = append(workers, w)
		held = append(held, w.once(l.name+"/held-by-the-dead", nil, none))
		held[len(held)-1].wants("began 1")
	}
	var chains sync.WaitGroup
	over := make(chan struct{})
	done := make([]int, 4*len(workers))
	key := func(chain, n int) string { return fmt.Sprintf("chain-%d-%d", chain, n) }
	for chain := range done {
		chains.Go(func() {
			for {
				n := done[chain]
				workers[chain%len(workers)].once(key(chain, n), nil, outcome{"value": n}).wants("began 1", fmt.Sprint("returned ", n))
				done[chain]++
				select {
				case <-over:
					return
				default:
				}
			}
		})
	}
	if err := c.script("kill", "leader"); err != nil {
		t.Error(err)
	}
	workers[0].once("after-the-leader", nil, value).wants("began 1", "returned "+encode(value["value"]))
	close(over)
	chains.Wait()
	for i, call := range held {
		call.finish(outcome{"value": i})
		call.wants(fmt.Sprint("returned ", i))
	}
	for chain, n := range done {
		workers[(chain+1)%len(workers)].once(key(chain, n-1), nil, none).wants(fmt.Sprint("returned ", n-1))
	}
}

// testNoLeader: a node responds once per call that it has no leader. Its Retry-After is at least 1
// s, but the client has no more time than that.
func testNoLeader(t *testing.T, c *cluster, languages []language) {
	for _, l := range languages {
		w := l.start(t, c, map[string]any{"nodes": []string{c.leaderless(t)}, "timeout": "1s"})
		w.once(l.name+"/no-leader", nil, value).wants("began 1", "returned "+encode(value["value"]))
	}
}

// testCredentials tries clients without the right credentials, and replaces the token of a running
// one.
func testCredentials(t *testing.T, c *cluster, languages []language) {
	for _, l := range languages {
		secret, err := c.onced("token", "create", l.name, "--namespace", l.name)
		if err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(t.TempDir(), "token")
		write := func(secret string) {
			if err := os.WriteFile(file, []byte(secret), 0o600); err != nil {
				t.Error(err)
			}
		}
		write(secret)
		w := l.start(t, c, map[string]any{"tokenFile": file})
		w.once("before", nil, value).wants("began 1", "returned "+encode(value["value"]))
		if secret, err = c.onced("token", "rotate", l.name, "--overlap", "0s"); err != nil {
			t.Fatal(err)
		}
		write(secret)
		w.once("before", nil, none).wants("returned " + encode(value["value"]))
		write("onced_none_aaaaaaaaaaaaaaaaaaaaaaaaaa")
		l.start(t, c, map[string]any{"tokenFile": file}).once("stranger", nil, none).wants("threw OncedError unauthenticated")

		distrustful := l.start(t, &cluster{}, map[string]any{"nodes": []string{"https://" + c.nodes[0]}, "timeout": "1s"})
		if e := distrustful.once("any", nil, none).wants("threw Unavailable unavailable"); !strings.Contains(e.Message, "certificate") {
			t.Errorf("the error does not say why: %s", e.Message)
		}
	}
}

// testExamples runs the examples of the documents twice. The second time nothing runs, and the
// output is the same.
func testExamples(t *testing.T, c *cluster, languages []language) {
	blocks := regexp.MustCompile("(?s)\n```(js|python)\n(.*?)\n```\n")
	moved := strings.NewReplacer("127.0.0.1:8001", c.nodes[0], "127.0.0.1:8002", c.nodes[1], "127.0.0.1:8003", c.nodes[2])
	shown := 0
	for _, document := range []string{"../docs/key-api.md", "node/README.md", "python/README.md"} {
		text, err := os.ReadFile(document)
		if err != nil {
			t.Fatal(err)
		}
		for _, block := range blocks.FindAllStringSubmatch(string(text), -1) {
			i := slices.IndexFunc(languages, func(l language) bool { return l.name == map[string]string{"js": "node", "python": "python"}[block[1]] })
			if i < 0 {
				continue
			}
			shown++
			l := languages[i]
			file := filepath.Join(l.dir, fmt.Sprint("example-", shown, filepath.Ext(l.command[1])))
			if err := os.WriteFile(file, []byte(moved.Replace(block[2])), 0o600); err != nil {
				t.Fatal(err)
			}
			first, err := execute(l.dir, l.env, l.command[0], file)
			second, again := execute(l.dir, l.env, append(append(l.command[:1:1], l.bundled...), file)...)
			if err != nil || again != nil || first == "" || first != second {
				t.Errorf("%s: got %q (%v), and then %q (%v)", document, first, err, second, again)
			}
		}
	}
	if shown == 0 {
		t.Error("no document shows an example")
	}
	for _, l := range languages {
		if l.name != "node" {
			continue
		}
		if err := place(l.dir, "renamed.mjs", l.dir); err != nil {
			t.Fatal(err)
		}
		if out, err := execute(l.dir, nil, "node", "renamed.mjs"); err != nil || out != strings.Repeat("true\n", 13) {
			t.Errorf("once bundled, errors have other names: %s, %v", out, err)
		}
		examples, err := filepath.Glob(l.dir + "/example-*")
		if err != nil {
			t.Fatal(err)
		}
		tsc, err := filepath.Abs("node/node_modules/.bin/tsc")
		if err != nil {
			t.Fatal(err)
		}
		check := []string{tsc, "--noEmit", "--strict", "--allowJs", "--checkJs", "--module", "node16", "--target", "es2022", "--lib", "es2022,dom", "--skipLibCheck"}
		if _, err := execute(l.dir, nil, append(check, examples...)...); err != nil {
			t.Errorf("the types do not fit: %v", err)
		}
	}
}

func TestTheVersionIsThatOfTheService(t *testing.T) {
	read := func(file, pattern string) string {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		m := regexp.MustCompile(pattern).FindSubmatch(text)
		if m == nil {
			t.Fatalf("%s names no version", file)
		}
		return string(m[1])
	}
	want := read("../cmd/onced/version.go", `\sversion\s*=\s*"(.*)"`)
	for file, pattern := range map[string]string{"node/package.json": `"version": "(.*)"`, "python/pyproject.toml": `\nversion = "(.*)"\n`} {
		if got := read(file, pattern); got != want {
			t.Errorf("%s has version %s, and the service %s", file, got, want)
		}
	}
}
