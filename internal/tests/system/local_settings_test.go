package system

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// The table tests the rule of scripts/lib/cluster/changes.sh. Its steps run in order, on one cluster with gateways.
func TestTheLocalClusterChecksSettingsAndRestartsWhatTheyReach(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts a cluster")
	}
	t.Parallel()
	const nodes, gateways, all = "n1 n2 n3", "g1 g2 g3", "g1 g2 g3 n1 n2 n3"
	steps := []struct {
		command string
		refused bool   // then it must not change any file, except the logs
		starts  string // the processes that have a new ID afterwards
		says    string
	}{
		{command: "ONCED_KEY=require cluster up --upstream $service", refused: true, says: "ONCED_KEY"},
		{command: "ONCED_INSECURE=true cluster up --secure", refused: true, says: "--insecure cannot be used with --tls"},
		{command: `printf 'node-id: host-a\nhttp-addr: 0.0.0.0:1\n' >"$yaml"; cluster up --config "$yaml" --unique email`, starts: nodes},
		{command: "cluster up --ttl 1h --unique phone", starts: nodes, says: `n1 for ONCED_UNIQUE, ONCED_TTL\.`},
		{command: "cluster up --upstream $service", refused: true, says: `unknown setting "node-id"`},
		{command: `printf 'log-level: info\nnamespace: authorization\n' >"$yaml"; cluster up --upstream $service`, starts: gateways},

		{command: "ONCED_KEY=require cluster up", refused: true, says: "(?s)ONCED_KEY.*g1 would not start"},
		{command: "ONCED_KEY=require cluster restart", refused: true, says: "ONCED_KEY"},
		{command: "ONCED_LEASE=5 cluster restart", refused: true, says: "ONCED_LEASE"},
		{command: "ONCED_LEASE=5 cluster restart n2", refused: true, says: "n2 would not start"},
		{command: "ONCED_CLUSTER_FLAGS=--gateway-bogus cluster up", refused: true, says: "unknown flag --gateway-bogus"},
		{command: "cluster up --read-files", refused: true, says: "remove it"},
		{command: "ONCED_TOKEN_FILE=absent cluster up --lease 9s", refused: true, says: "no such file"},
		{command: "ONCED_TOKEN=hunter2 cluster restart", refused: true, says: "does not contain a token"},

		{command: `cluster kill n2; ONCED_URL=$'hunter2\nhunter2/a==' ONCED_TOKEN=hunter2 ONCED_NODE_ID=x cluster up`, starts: "n2"},
		{command: "ONCED_TTLL=5s cluster up", refused: true, says: "ONCED_TTLL is not a setting: write ONCED_TTL"},
		{command: "ONCED_EXPIRY=5s cluster up", says: "ONCED_EXPIRY is not a setting"},
		{command: "ONCED_LEASE=7s cluster restart n2", starts: "n2"},
		{command: "cluster up"},
		{command: "ONCED_LEASE=30s cluster up", starts: "n2", says: `n2 for ONCED_LEASE\.`},
		{command: "ONCED_TTL=2h cluster up --ttl 60m", says: "ONCED_TTL has no effect"},
		{command: "ONCED_CLUSTER_FLAGS=--lease=30s cluster up --lease 8s", says: "--lease is set twice"},
		{command: "cluster up --lease 30s", says: "^The cluster is already running"},
		{command: "ONCED_CLUSTER_FLAGS= cluster up --lease=", says: "^The cluster is already running"},
		{command: "ONCED_LEASE=7s cluster restart n2", starts: "n2"},
		{command: "ONCED_LEASE=7s cluster up", starts: "n1 n3"},
		{command: "cluster up"},
		{command: "ONCED_SERVICE=hunter2 cluster up", starts: gateways, says: `g1 for ONCED_SERVICE\.\nRestarted g1\.\nRestarting g2`},
		{command: "cluster up --gateway-timeout 9s --access-log", starts: all, says: `g3 for ONCED_ACCESS_LOG, ONCED_TIMEOUT\.`},
		{command: "cluster up --upstream $service/v2", starts: gateways, says: `g3 for ONCED_UPSTREAM\.`},
		{command: `printf 'log-level: warn\nnamespace: authorization\n' >"$yaml"; cluster up`, starts: all, says: `g3 for ONCED_LOG_LEVEL\.`},

		// The change ends at g2, whose log cannot be opened. The next call reverts it.
		{command: `log=$ONCED_CLUSTER_DIR/g2.log; rm "$log"; mkdir "$log"; ! ONCED_KEY=off cluster up && rmdir "$log" && cluster up`,
			starts: "g1 g2", says: `(?s)g1 for ONCED_KEY\..*g1 for ONCED_KEY\.`},

		// The scripts of earlier releases record nothing about a process.
		{command: `rm "$ONCED_CLUSTER_DIR"/*.started; cluster up`},
		{command: "ONCED_LEASE=9s cluster up", starts: nodes, says: `n3 for ONCED_LEASE\.`},
		{command: `rm "$yaml"; cluster up`, says: "Warning: n1 keeps running, but could not start again"},
		{command: "cluster restart", refused: true, says: "read config file"},
		{command: "cluster up --config= --log-level warn", starts: gateways, says: "g1 for settings that replace invalid ones"},
	}
	blocks := []pasted{{commands: fmt.Sprintf(`
set +x
export ONCED_CLUSTER_BINARY=%q
service=http://%s yaml=$ONCED_CLUSTER_DIR.yaml
cluster() { %q/cluster "$@"; } # a copy has its own lock, so other tests do not wait
trap 'cluster down --wipe' EXIT
files() { grep -rs '' "$ONCED_CLUSTER_DIR" --exclude='*.log' --exclude-dir='n[123]' | sort; }
`, built(t, binary), freeAddr(t), copyOfScripts(t))}}
	for _, step := range steps {
		blocks = append(blocks, pasted{commands: "{ " + step.command + "; } 2>&1 || echo REFUSED\n"}, pasted{commands: "files\n"})
	}
	printed := pasteLocally(t, blocks)
	pidFile := regexp.MustCompile(`/([ng]\d)\.pid:\d+\n`)
	for i, step := range steps {
		before, said, after := printed[2*i], printed[2*i+1], printed[2*i+2]
		var started []string
		for _, m := range pidFile.FindAllStringSubmatch(after, -1) {
			if !strings.Contains(before, m[0]) {
				started = append(started, m[1])
			}
		}
		if strings.Join(started, " ") != step.starts || strings.HasSuffix(said, "REFUSED\n") != step.refused ||
			!regexp.MustCompile(step.says).MatchString(said) || strings.Contains(said, "hunter2") {
			t.Errorf("want %+v, and no secret. It has started %v, and prints:\n%s", step, started, said)
		}
		if step.refused && after != before {
			t.Errorf("%s changes the files from\n%s\nto\n%s", step.command, before, after)
		}
	}
}
