package system

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

// onLocalCluster runs commands that must all succeed, in an empty directory. They can call these functions:
//
//	cluster ARG...        scripts/cluster
//	fails TEXT ARG...     the same, which must fail and print TEXT. Its output is then in $said
//	keeps_nodes ARG...    the same, which must restart no node
func onLocalCluster(t *testing.T, commands string) {
	t.Helper()
	if testing.Short() {
		t.Skip("it starts a cluster")
	}
	t.Parallel()
	pasteLocally(t, []pasted{{commands: fmt.Sprintf(`
export ONCED_CLUSTER_BINARY=%q
service=http://%s
scripts=%q # a copy has its own lock, so other tests do not wait
ln -s "$PWD/deploy" "$scripts/.."
cluster() { "$scripts/cluster" "$@"; }
fails() { local text=$1; shift; if said=$("$scripts/cluster" "$@" 2>&1); then return 1; fi; grep -F -e "$text" <<<"$said"; }
node_pids() { cat "$ONCED_CLUSTER_DIR"/n?.pid; }
keeps_nodes() { local before=$(node_pids); cluster "$@"; test "$(node_pids)" = "$before"; }
trap 'cluster down --wipe' EXIT
cd %q
`, built(t, binary), freeAddr(t), copyOfScripts(t), t.TempDir()) + commands}})
}

// A gateway fails because its port for metrics is that of n1, which no check of the settings can know.
func TestTheLocalNodesKeepTheirSettingsIfAGatewayFails(t *testing.T) {
	onLocalCluster(t, `
fails 'settings are saved' up --unique email --upstream $service --metrics-addr 127.0.0.1:8001
keeps_nodes up --upstream $service --metrics-addr=
fails 'settings are saved' up --unique email,phone --metrics-addr 127.0.0.1:8001
keeps_nodes up --metrics-addr=
fails 'g1 ended' up --metrics-addr 127.0.0.1:8001 # this reaches no node, and is not saved
keeps_nodes up
`)
}

func TestTheLocalClusterFindsItsFilesFromAnotherDirectory(t *testing.T) {
	onLocalCluster(t, `
mkdir 'a b' other
echo 'unique: [email]' >'a b/onced.yaml'
echo 'log-level: info' >other/onced.yaml
cd 'a b'
ONCED_CONFIG=onced.yaml cluster up
cd ../other
keeps_nodes up
(cd .. && ONCED_CONFIG=onced.yaml keeps_nodes up)
ONCED_CONFIG='../a b/onced.yaml' keeps_nodes up
ONCED_CONFIG='~/absent/onced.yaml' fails /absent/onced.yaml up
test "${said#*other/}" = "$said"
`)
}

func TestTheAdviceOfTheLocalClusterWorks(t *testing.T) {
	needs.Program(t, "haproxy", "haproxy")
	needs.Program(t, "pgrep", "procps")
	onLocalCluster(t, `
# "down" forgets variables. With another service name, a retry would charge again.
if cluster help | grep ONCED_SERVICE=; then exit 1; fi

echo 'routes: [{path: /charges, key: required}]' >routes.yaml
fails 'add --config=/dev/null to ONCED_CLUSTER_FLAGS' up --config routes.yaml --upstream $service --gateway-namespace shared
ONCED_CLUSTER_FLAGS=--config=/dev/null cluster up --config routes.yaml --upstream $service --gateway-namespace shared --balancer
grep /charges "$ONCED_CLUSTER_DIR/g1.started"

# An HAProxy whose nodes still run is not left over.
ONCED_CLUSTER_DIR=second fails 'taken by another process' up --balancer

balancer=$(<"$ONCED_CLUSTER_DIR/balancer.pid")
trap 'kill $balancer; cluster down --wipe' EXIT
rm "$ONCED_CLUSTER_DIR/balancer.pid"
(
  export ONCED_HTTP_BASE=$((ONCED_HTTP_BASE + 12))
  fails 'down --wipe' up
  eval "$(cut -d '"' -f 2 <<<"$said")"
)
test ! -e "$ONCED_CLUSTER_DIR"
fails "kill $balancer" up --balancer
fails "kill $balancer" up --balancer --upstream $service
`)
}

func TestTheLocalClusterNamesAWayOutOfALostDisk(t *testing.T) {
	onLocalCluster(t, `
fails 'down --wipe' up --join 127.0.0.1:7001
cluster up
cluster kill n3
rm -r "$ONCED_CLUSTER_DIR"/n3/raft "$ONCED_CLUSTER_DIR"/n3/state
fails 'down --wipe' up
`)
}

func TestTheLocalClusterFormsNoEmptyClusterInPlaceOfALostOne(t *testing.T) {
	onLocalCluster(t, `
cluster up
cluster down
rm -r "$ONCED_CLUSTER_DIR"/n[123]
fails 'down --wipe' up
cluster down --wipe
cluster up
`)
}

func TestTheLocalNodesKeepNoDescriptorOfTheirCaller(t *testing.T) {
	needs.Program(t, "flock", "util-linux")
	onLocalCluster(t, `
(flock 7; cluster up) 7>lock
flock -n lock true
`)
}

// In a Turkish locale, [a-z] has no i, and [A-Z] has no I.
func TestTheLocalClusterMatchesNoRangeOfLetters(t *testing.T) {
	scripts, _ := filepath.Glob("../../../scripts/lib/cluster/*.sh") // the pattern is valid
	for _, script := range append(scripts, "../../../scripts/cluster") {
		text, err := os.ReadFile(script)
		orFatal(t, err)
		for _, line := range regexp.MustCompile(`(?m)^.*\[[^]\s]*(a-z|A-Z).*`).FindAll(text, -1) {
			t.Errorf("%s: use [[:lower:]] or [[:upper:]] in\n%s", script, line)
		}
	}
}
