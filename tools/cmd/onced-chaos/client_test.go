package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/tools/chaos/lossy"
)

var (
	chaosProgram  = process.Program("onced-chaos", "build", "tools", "./cmd/onced-chaos")
	signUpProgram = process.Program("signup", "build", ".", "./examples/signup")
)

// clientFunctions are for the scripts below. The file "printed" has the output of the run so far.
const clientFunctions = `
n1=${ONCED_ADDR%%,*} tool=$PPID
post() { # PATH BODY PATTERN: tries the nodes until the status matches
  for _ in {1..600}; do for node in ${ONCED_ADDR//,/ }; do
    status=$(curl -s -m ${limit:-15} -o /dev/null -w '%{http_code}' "$node$1" -H 'Content-Type: application/json' -d "$2") || true
    [[ ! $status =~ $3 ]] || return 0
  done; sleep 0.1; done; exit 9
}
create() { post /create "{\"idempotencyKey\":\"$1\",\"data\":$2}" "${3:-201}"; }
# lose creates k1, k2 and so on with the data $i, until a 504. A closed connection could also be a fault.
lose() { for i in {1..99}; do create "k$i" "$i" '201|504'; [[ $status != 504 ]] || break; done; }
`

func programFile(t *testing.T, build func() (string, error)) string {
	t.Helper()
	path, err := build()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// testClient runs a bash script under "onced-chaos client", and checks that nothing is left of the run.
// want is a pattern for the output, whose lines are joined.
func testClient(t *testing.T, flags []string, script string, wantStatus int, want string) {
	needs.Program(t, "curl", "curl")
	dir, temporary, onced, chaos := t.TempDir(), t.TempDir(), oncedFile(t), programFile(t, chaosProgram)
	printed, err := os.Create(filepath.Join(dir, "printed"))
	if err != nil {
		t.Fatal(err)
	}
	defer printed.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, chaos, append([]string{"client", "--onced", onced}, flags...)...)
	cmd.Args = append(cmd.Args, "--", "bash", "-ec", clientFunctions+script)
	cmd.Dir, cmd.Stdin = dir, strings.NewReader("input\n")
	cmd.Env = append(os.Environ(), "TMPDIR="+temporary, "onced="+onced, "ONCED_TLS=of-another-cluster.pem", "ONCED_TOKEN=onced_other", "ONCED_ADDR=127.0.0.1:1")
	// Every process of the script holds this pipe as its standard error.
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cmd.Stdout, cmd.Stderr = printed, w
	ended := errors.Join(cmd.Run(), w.Close(), r.SetReadDeadline(time.Now().Add(time.Minute)))
	stderr, err := io.ReadAll(r)
	if left, _ := os.ReadDir(temporary); len(left) > 0 || err != nil {
		t.Errorf("files (%v) or processes (%v) are left", left, err)
	}
	out, _ := os.ReadFile(printed.Name())
	t.Logf("it printed:\n%s%s", out, stderr)
	if cmd.ProcessState.ExitCode() != wantStatus || !regexp.MustCompile(want).Match(bytes.Join(bytes.Fields(out), []byte(" "))) {
		t.Errorf("it ended with %v, want the status %d and %s", ended, wantStatus, want)
	}
	fitsWidth(t, string(out))
}

func TestTheVerdictsOfAClient(t *testing.T) {
	if testing.Short() {
		t.Skip("starts many clusters")
	}
	first, err := loopback.Ports(3)
	if err != nil {
		t.Fatal(err)
	}
	const ctrlC = `; sleep 600 & kill -INT $tool; wait`
	for _, test := range []struct {
		name, flags, script string
		status              int
		want                string
	}{
		{"equal orders under every fault", "", `until create "k$((++n))" 1; grep -q partition printed; do sleep 0.1; done; [[ $("$onced" resource list | grep -c '"id"') == "$n" ]]`,
			0, `kill -9 n.* pause n.* partition n.* met \d+ leader faults. .*right: .* key k1 .* passed: `},
		{"other data", "", `lose; create k$i 0 422`, 1, `right: .* wrong: 1 time, .* got 422.* key k\d+ .* fingerprint .* FAILED: the client mishandled 1 of `},
		{"a new key", "", `lose; create b $i`, 1, `wrong: .* key k\d+ stored resource \S{37} The test replaced its 201 with a 504. Then key b stored resource \S{37} Make the key once`},
		{"no retry", "", `lose`, 1, `wrong: 1 time, the client never sent that key again.* key k\d+ `},
		{"a command that fails", "", `create a 1; exit 3`, 1, `right: .* FAILED: the command ended with exit status 3`},
		{"no create", fmt.Sprint("--port-base=", first-1), fmt.Sprintf(`sleep 600 & [[ $n1 == 127.0.0.1:%d && $(cat) == input ]]`, first),
			2, `met \d+ leader fault.* inconclusive: no create got a 201`},
		{"blocked keys", "", `post /v1/keys/mail/claim '{"on_lapse":"block","lease":"10m","attempt_id":"the-one-and-only"}' 201
			post /v1/keys/job/claim '{"on_lapse":"retry","lease":"10m","attempt_id":"the-one-and-only"}' 201; create a 1`, 0, `left 1 key blocked.*: mail passed: `},
		{"Ctrl-C before a retry", "", `lose` + ctrlC, 2, `undecided: 1 time.* inconclusive: the run was interrupted`},
		{"Ctrl-C after a second resource", "", `lose; create b $i` + ctrlC, 1, `FAILED: .* and the run was interrupted`},
		{"a timeout", "--timeout=500ms", `trap '' TERM; sleep 600 & wait`, 2, `inconclusive: the command did not end within --timeout 500ms`},
		{"one key for all orders", "", `create a 1; create a 2 422; create b null 400`, 0,
			`Warning: 1 create got 400.* Warning: 1 create got 422.* Not tested: a 504. .* at least 2,.* Add --thorough. .* --orders. passed: `},
		{"a retry that gets 400", "", `lose; post /create '"{}"' 400`, 1, `wrong: 1 time, .* readable key, got 400`},
		{"an order that completes under two keys", "--orders=1", `create a 1; create b 2`, 1, `FAILED: the client stored 2 resources for 1 order`},
		{"only claims", "", `post /v1/keys/job/claim '{"on_lapse":"retry","attempt_id":"the-one-and-only"}' 201`, 2, `inconclusive: .* claims, which once .* are not.$`},
		{"a TTL that the losses outlast", "--thorough --flags=--ttl=29s", `echo it ran`, 2, `^Starting 3 nodes: \S+$`},
		{"a resource that the client was not told of, and a delete", "", `create a 1
			"$onced" resource delete "$("$onced" resource list | grep -oE '[0-9a-f-]{36}')"
			until direct=$(curl -fs "$n1/v1/cluster" | grep -oE '"http_addr":"[^"]+' | cut -d '"' -f 4); [[ $direct ]]; do sleep 0.1; done
			ONCED_ADDR=$direct create b 42`, 1, `wrong: the cluster holds 1 more resource .* data 42 .* FAILED: the cluster holds more`},
		{"the time in the key", "--thorough", `until limit=5 create "k$(date +%s)" 1 .; [[ $status == 201 ]]; do ONCED_ADDR=${ONCED_ADDR#*,},${ONCED_ADDR%%,*}; done`, 1, `wrong: .* same data under a new key`},
		{"no timeout", "--thorough", `for i in {1..4}; do limit=60 create k$i $i; done`, 0, `right: 4 times.* Not tested: a 503. .* at least 5,.* Not tested: a timeout. .* passed: `},
		{"a new key after a timeout", "--thorough", `n=0; for i in {1..4}; do for _ in {1..600}; do for node in ${ONCED_ADDR//,/ }; do
			  curl -fs -m 5 -o /dev/null "$node/create" -H "Idempotency-Key: k$i-$n" -d "{\"data\":$i}" && continue 3 || n=$((n + ($? == 28)))
			done; sleep 0.1; done; done`, 1, `wrong: .* same data under a new key`},
		{"no retry after a 503", "--thorough", `for i in {1..4}; do limit=3 create k$i $i; done; create k5 5 '201|503'`, 1, `wrong: 1 time.* key k5 `},
		{"the import", "--thorough", `printf '{"n":%d}\n' {1..300} | "$onced" resource import - --key-prefix test: >/dev/null`, 0, `300 creates .* right: 34 times.* passed: `},
		{"the sign-up example, with the Go library", "--thorough --flags=--unique=lower(trim(email)),worker", fmt.Sprintf(`%q --nodes "$ONCED_ADDR" --listen %s &
			for i in {1..11}; do
			  curl -fs --retry 90 --retry-delay 1 --retry-connrefused %[2]s/signup -H "Idempotency-Key: $i" -d '{"email":"'$i'@example.com","password":"x"}'
			done`, programFile(t, signUpProgram), loopback.FreeFor(t, 1)[0]), 0, `11 creates .* right: 6 times.* passed: `},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			testClient(t, strings.Fields(test.flags), test.script, test.status, test.want)
		})
	}
}

func TestTheRetryExamplesPass(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for timeouts of 15 s")
	}
	root, rootErr := filepath.Abs("../../..")
	page, pageErr := os.ReadFile(filepath.Join(root, "docs/retries.md"))
	base, portsErr := loopback.Ports(4)
	if err := errors.Join(rootErr, pageErr, portsErr); err != nil {
		t.Fatal(err)
	}
	// The page's script runs on free ports instead of 8000 to 8003.
	_, oneURL, _ := strings.Cut(string(page), "--port-base 8000 -- sh -c '")
	oneURL, _, _ = strings.Cut(strings.ReplaceAll(oneURL, "8000", fmt.Sprint(base)), "'")
	ports := fmt.Sprintf("export ONCED_API_BIND=127.0.0.1:%d ONCED_N1_API_PORT=%d ONCED_N2_API_PORT=%d ONCED_N3_API_PORT=%d", base, base+1, base+2, base+3)
	for _, test := range []struct {
		program, from, script string
		portBase              int
	}{
		{"curl", "curl", "examples/retry/orders.sh", 0},
		{"javac", "default-jdk-headless", "java examples/retry/Orders.java", 0},
		{"haproxy", "haproxy", ports + oneURL, base},
	} {
		t.Run(test.program, func(t *testing.T) {
			t.Parallel()
			script := fmt.Sprintf("PATH=%q:$PATH; cd %q; %s", filepath.Dir(needs.Program(t, test.program, test.from)), root, test.script)
			testClient(t, []string{"--thorough", "--orders=30", fmt.Sprint("--port-base=", test.portBase)}, script, 0, `30 creates .* right: 7 times[^N]* passed: `) // no "Not tested"
		})
	}
}

func TestAnUndecidedKeyPassesOnlyWithoutASignOfADuplicate(t *testing.T) {
	for _, test := range []struct {
		doubtful, unseen int
		want             string
	}{{0, 1, "passed: .* except those in flight"}, {1, 1, "inconclusive: .* stored twice"}, {0, 2, "FAILED: .* more resources"}} {
		v := clientVerdict{Creates: 5, Unknown: 1, Doubtful: test.doubtful, unseen: unseen{count: test.unseen}}
		v.By[lossy.Undecided].Count = 1
		if got, _ := v.outcome(); !regexp.MustCompile(test.want).MatchString(got) {
			t.Errorf("%+v: got %q", test, got)
		}
	}
}

func TestEqualDataIsAHintOnlyIfTheCountIsTooHigh(t *testing.T) {
	for orders, want := range map[int]bool{4: true, 5: false, 6: false} {
		v := clientVerdict{Creates: 5, EqualOrders: 1, orders: &orders}
		if got := strings.Join(v.warnings(), " "); strings.Contains(got, "stored the same data") != want {
			t.Errorf("5 creates for %d orders: got %q", orders, got)
		}
	}
}

func TestAClientTestThatCannotStartSaysWhy(t *testing.T) {
	taken, err := net.Listen("tcp", loopback.FreeFor(t, 1)[0])
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for args, want := range map[string]string{
		"":                                 "name the program",
		"--":                               "name the program",
		"-- ./missing --help":              `cannot be started: exec: "./missing"`,
		"--timeout=0s -- true":             "--timeout is 0s",
		"--thorough --timeout=29s -- true": "--timeout is 29s",
		"--orders=0 -- true":               "--orders is 0",
		"--port-base=65533 -- true":        "--port-base is 65533",
		"--flags=--tls=a.pem -- true":      "remove --flags=--tls=a.pem",
		fmt.Sprintf("--port-base=%d -- true", taken.Addr().(*net.TCPAddr).Port-1): "scripts/cluster down",
	} {
		out, status := called(t.Context(), append([]string{"client", "--onced", os.DevNull}, strings.Fields(args)...)...)
		if status != exitInconclusive || !strings.Contains(out, want) {
			t.Errorf("%s: its exit status is %d, and it printed:\n%s", args, status, out)
		}
	}
}
