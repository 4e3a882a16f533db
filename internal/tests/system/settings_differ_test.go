package system

import (
	"fmt"
	"net"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

func TestTheMetricOfTheSettingsDiffersOnlyIfTheyDo(t *testing.T) {
	t.Parallel()
	digestWith := func(flags ...string) string {
		c := startProcesses(t, 1, flags...)
		m := regexp.MustCompile(`\nonced_settings_info\{digest="(\w+)",lease="\w+",ttl="\w+"\} 1\n`).FindStringSubmatch(c.call(0, "GET", "/metrics", "").body)
		if m == nil {
			t.Fatalf("a node with %s lacks the metric", flags)
		}
		return m[1]
	}
	const want = "d2ee4de9" // another digest would raise the alert during an upgrade
	for flags, same := range map[string]bool{
		"--unique email,phone": true,
		"--unique phone,email --ttl 1d --namespace shared --upstream http://" + freeAddr(t) + " --gateway-addr " + freeAddr(t): true,
		"--unique email":                   false,
		"--unique email,phone --ttl 48h":   false,
		"--unique email,phone --lease 10s": false,
	} {
		if got := digestWith(strings.Fields(flags)...); (got == want) != same {
			t.Errorf("with %s, the digest is %s. Want it to equal %s: %v", flags, got, want, same)
		}
	}
}

// Each process ends soon after its warnings, since its port is taken. A line that is logged before the
// process executes itself again is sometimes lost, so one start would not always show it.
func TestAWarningAboutTheConfigurationIsLoggedOnce(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	orFatal(t, err)
	defer taken.Close()
	for _, args := range [][]string{
		{"serve", "--data-dir", t.TempDir(), "--http-addr", taken.Addr().String()},
		{"gateway", "--service", "shop", byAuthorization, "--nodes", freeAddr(t), "--upstream", "http://" + freeAddr(t), "--listen", taken.Addr().String()},
	} {
		for range 20 {
			cmd := exec.Command(built(t, binary), args...)
			cmd.Env = append(cmd.Environ(), "ONCED_BOGUS=1")
			if log, _ := cmd.CombinedOutput(); strings.Count(string(log), "ONCED_BOGUS is not a setting") != 1 {
				t.Fatalf("%s logs:\n%s", args[0], log)
			}
		}
	}
}

// Each step is a command, and the number of nodes that it restarts.
func TestTheLocalClusterNeverDiffersInSilence(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts a cluster")
	}
	t.Parallel()
	const duplicate = `for n in 1 2 3; do curl -si http://127.0.0.1:$((ONCED_HTTP_BASE + n))/create -d "{\"idempotencyKey\":\"k$n\",\"data\":{\"email\":1}}"; done`
	steps := []struct {
		command  string
		restarts int
		warns    bool
	}{
		{fmt.Sprintf("export ONCED_CLUSTER_BINARY=%q; trap 'scripts/cluster down --wipe' EXIT; scripts/cluster up --ttl 1h", built(t, binary)), 0, false},
		{"ONCED_UNIQUE=email scripts/cluster up", 3, false},
		{duplicate, 0, false},
		{"scripts/cluster up --unique email", 0, false},
		{"ONCED_TTL=2h ONCED_SERVICE=pay ONCED_N2_HOST=127.0.0.1 scripts/cluster up", 0, false}, // none of these reaches a node
		{"if ONCED_LEASE=soon scripts/cluster up; then false; fi; scripts/cluster status", 0, false},
		{"ONCED_LEASE=10s scripts/cluster restart n2", 1, true},
		{"scripts/cluster up", 0, true},
		{"scripts/cluster status", 0, true},
		{"scripts/cluster restart; scripts/cluster status", 3, false},
		{"ONCED_TTL= scripts/cluster up --ttl=", 3, false},
	}
	var blocks []pasted
	for _, step := range steps {
		blocks = append(blocks, pasted{commands: "{ " + step.command + "; } 2>&1\n"})
	}
	printed := pasteLocally(t, blocks)
	for i, step := range steps {
		warns := strings.Contains(printed[i], "Warning: the nodes differ in --ttl or --lease (n1, n3 against n2)")
		if strings.Count(printed[i], "Restarted n") != step.restarts || warns != step.warns || !warns && strings.Contains(printed[i], "Warning") || strings.Contains(printed[i], " down  ") {
			t.Errorf("%s: want %d restarts, three nodes, and a warning: %v. It prints:\n%s", step.command, step.restarts, step.warns, printed[i])
		}
	}
	if got := statuses(printed[2]); !slices.Equal(got, []string{"201", "409", "409"}) {
		t.Errorf("one email gets %v at the three nodes", got)
	}
}

func TestTheExampleForTheBalancerCanBePasted(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts a cluster")
	}
	needs.Program(t, "haproxy", "haproxy")
	t.Parallel()
	printed := pasteLocally(t, []pasted{{commands: fmt.Sprintf(`
export ONCED_CLUSTER_BINARY=%q
trap 'scripts/cluster down --wipe' EXIT
example=$(scripts/cluster up --balancer | grep 'curl .*:8000/create')
eval "$example"; eval "$example"
`, built(t, binary))}})[0]
	if got := statuses(printed); !slices.Equal(got, []string{"201", "201+"}) {
		t.Errorf("the responses are %v:\n%s", got, printed)
	}
}
