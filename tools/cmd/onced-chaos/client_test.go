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
    status=$(curl -s -m 15 -o /dev/null -w '%{http_code}' "$node$1" -H 'Content-Type: application/json' -d "$2") || true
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
		{"a new key", "", `lose; create b $i`, 1, `wrong: .* key k\d+ stored resource \S{37} Then key b stored resource \S{37} Make the key once`},
		{"no retry", "", `lose`, 1, `wrong: 1 time, the client never sent that key again.* key k\d+ `},
		{"a command that fails", "", `create a 1; exit 3`, 1, `make at least 11 creates. right: .* FAILED: the command ended with exit status 3`},
		{"no create", fmt.Sprint("--port-base=", first-1), fmt.Sprintf(`sleep 600 & [[ $n1 == 127.0.0.1:%d && $(cat) == input ]]`, first),
			2, `met \d+ leader fault.* inconclusive: no create got a 201`},
		{"blocked keys", "", `post /v1/keys/mail/claim '{"on_lapse":"block","lease":"10m","attempt_id":"the-one-and-only"}' 201
			post /v1/keys/job/claim '{"lease":"10m","attempt_id":"the-one-and-only"}' 201; create a 1`, 0, `left 1 key blocked.*: mail passed: `},
		{"Ctrl-C before a retry", "", `lose` + ctrlC, 2, `undecided: 1 time.* inconclusive: the run was interrupted`},
		{"Ctrl-C after a second resource", "", `lose; create b $i` + ctrlC, 1, `FAILED: .* and the run was interrupted`},
		{"a timeout", "--timeout=500ms", `trap '' TERM; sleep 600 & wait`, 2, `inconclusive: the command did not end within --timeout 500ms`},
		{"the import", "", `printf '{"n":%d}\n' {1..300} | "$onced" resource import - >/dev/null`, 0, `300 creates .* right: 30 times.* passed: `},
		{"the sign-up example, with the Go library", "--flags=--unique=email", fmt.Sprintf(`%q --nodes "$ONCED_ADDR" --listen %s &
			for i in {1..11}; do
			  curl -fs --retry 90 --retry-delay 1 --retry-connrefused %[2]s/signup -H "Idempotency-Key: $i" -d '{"email":"'$i'@example.com","password":"x"}'
			done`, programFile(t, signUpProgram), loopback.FreeFor(t, 1)[0]), 0, `11 creates .* right: 2 times.* passed: `},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			testClient(t, strings.Fields(test.flags), test.script, test.status, test.want)
		})
	}
}

func TestAClientTestThatCannotStartSaysWhy(t *testing.T) {
	taken, err := net.Listen("tcp", loopback.FreeFor(t, 1)[0])
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for args, want := range map[string]string{
		"":                            "name the program",
		"--":                          "name the program",
		"-- ./missing --help":         `cannot be started: exec: "./missing"`,
		"--timeout=0s -- true":        "--timeout is 0s",
		"--port-base=65533 -- true":   "--port-base is 65533",
		"--flags=--tls=a.pem -- true": "remove --flags=--tls=a.pem",
		fmt.Sprintf("--port-base=%d -- true", taken.Addr().(*net.TCPAddr).Port-1): "scripts/cluster down",
	} {
		out, status := called(t.Context(), append([]string{"client", "--onced", os.DevNull}, strings.Fields(args)...)...)
		if status != exitInconclusive || !strings.Contains(out, want) {
			t.Errorf("%s: its exit status is %d, and it printed:\n%s", args, status, out)
		}
	}
}
