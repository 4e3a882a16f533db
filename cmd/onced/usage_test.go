package main

import (
	"bytes"
	"errors"
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/onced/onced/cmd/onced/internal/console"
)

func TestWrongUseIsOneLineThatNamesFaultAndFix(t *testing.T) {
	for name, tc := range map[string]struct{ args, want string }{
		"no command":            {"", `expected one of "serve", "gateway", "status", "key", "node"`},
		"unknown command":       {"sevre", `unexpected argument sevre, did you mean "serve"?`},
		"unknown flag":          {"serve --bogus", `unknown flag --bogus`},
		"later release's flag":  {"serve --tls-cert cert.pem", `unknown flag --tls-cert`},
		"flag of another":       {"serve --fence 1", `unknown flag --fence`},
		"extra argument":        {"serve now", `unexpected argument now`},
		"missing value":         {"serve --node-id", `--node-id`},
		"names its help":        {"key claim", `(see: onced key claim --help)`},
		"bad duration":          {"serve --ttl soon", `--ttl: expected duration but got "soon"`},
		"bad number":            {"serve --max-in-hand many", `--max-in-hand`},
		"bad size":              {"serve --max-body lots", `--max-body: "lots" is not a size`},
		"bad level":             {"serve --log-level loud", `--log-level`},
		"bad format":            {"serve --log-format xml", `--log-format must be one of "text","json" but got "xml"`},
		"bad log store":         {"serve --log-store paper", `--log-store must be one of "wal","bolt" but got "paper"`},
		"bad profile":           {"serve --raft-profile space", `--raft-profile must be one of "lan","wan"`},
		"bad node id":           {"serve --node-id n/1", `node id "n/1": use 1 to 64 of`},
		"no data directory":     {"serve --data-dir=", `no data directory: set --data-dir`},
		"one port for both":     {"serve --http-addr 127.0.0.1:7001", `--http-addr and --raft-addr are both 127.0.0.1:7001: the API and Raft need separate ports`},
		"ttl too short":         {"serve --ttl 1ms", `--ttl 1ms: use 1s to 720h`},
		"ttl too long":          {"serve --ttl 721h", `use 1s to 720h`},
		"lease too short":       {"serve --lease 1ms", `--lease 1ms: use 100ms to 1h`},
		"wait negative":         {"serve --max-wait=-1s", `--max-wait -1s: use 1s to 1h`},
		"body too large":        {"serve --max-body 1GiB", `--max-body 1073741824: use 1KiB to 16MiB`},
		"nothing in flight":     {"serve --max-in-hand 0", `--max-in-hand 0: use at least 1`},
		"drain too long":        {"serve --drain-delay 1h", `--drain-delay 1h0m0s: use 0s to 15s`},
		"timeout too short":     {"serve --request-timeout 1ms", `--request-timeout 1ms: use 100ms to 5m`},
		"http address":          {"serve --http-addr nonsense", `--http-addr "nonsense" is not host:port, such as 127.0.0.1:8001`},
		"http port":             {"serve --http-addr 127.0.0.1:99999", `--http-addr "127.0.0.1:99999" has no valid port`},
		"http beyond loopback":  {"serve --http-addr 0.0.0.0:8001", `--http-addr 0.0.0.0:8001 can be reached by other hosts`},
		"http everywhere":       {"serve --http-addr :8001", `--http-addr :8001 can be reached by other hosts`},
		"http by name":          {"serve --http-addr example.com:8001", `can be reached by other hosts`},
		"raft beyond loopback":  {"serve --raft-addr 10.0.0.1:7001", `--raft-addr 10.0.0.1:7001 can be reached by other hosts`},
		"raft address too long": {"serve --insecure --raft-advertise " + strings.Repeat("a", 251) + ":7001", `has 256 bytes: use at most 255`},
		"raft everywhere":       {"serve --insecure --raft-addr :7001", `has no host: other nodes must be able to connect to this address. To listen on all interfaces, also set --raft-advertise`},
		"raft told nowhere":     {"serve --insecure --raft-addr :7001 --raft-advertise [::]:7001", `--raft-advertise: [::]:7001 is a wildcard address`},
		"how to go beyond":      {"serve --http-addr 10.0.0.1:8001", `use 127.0.0.1, or --insecure`},
		"peers malformed":       {"serve --peers n1", `--peers: "n1" is not id=host:port`},
		"peers without itself":  {"serve --node-id n9 --peers n1=127.0.0.1:7001", `peer list does not include this node (n9): list every node in --peers by its --node-id, including this one`},
		"peers, other address":  {"serve --peers n1=127.0.0.1:7009", `make them the same`},
		"peer twice":            {"serve --peers n1=127.0.0.1:7001,n1=127.0.0.1:7002", `peer n1 is listed twice`},
		"same peer twice":       {"serve --peers n1=127.0.0.1:7001,n1=127.0.0.1:7001", `peer n1 is listed twice`},
		"peer address twice":    {"serve --peers n1=127.0.0.1:7001,n2=127.0.0.1:7001", `peer address 127.0.0.1:7001 is listed twice`},
		"peers and join":        {"serve --join 127.0.0.1:7002 --peers n1=127.0.0.1:7001", `both --join and --peers`},
		"all errors at once":    {"serve --ttl 1ms --lease 1ms", `--ttl 1ms: use 1s to 720h; --lease 1ms: use 100ms to 1h`},
		"key missing":           {"key get", `expected "<key>"`},
		"namespace missing":     {"key cancel k", `missing flags: --namespace=NAME`},
		"fence missing":         {"key renew k", `missing flags: --fence=UINT-64`},
		"fence malformed":       {"key renew k --fence=-1", `--fence`},
		"response missing":      {"key complete k --fence 1", `the response has no status: pass --status`},
		"header malformed":      {"key complete k --fence 1 --status 200 --header x", `--header "x" is not NAME:VALUE`},
		"body file missing":     {"key complete k --fence 1 --status 200 --body @/nowhere", `read body: open /nowhere: no such file`},
		"resolve with neither":  {"key resolve k", `pass --status, or --retry`},
		"resolve with both":     {"key resolve k --retry --status 200", `are mutually exclusive`},
		"bad policy":            {"key claim k --on-lapse perhaps", `--on-lapse must be one of`},
		"namespace of a claim":  {"key claim k --namespace a", `unknown flag --namespace`},
		"bad state":             {"key list --state lost", `--state must be one of`},
		"no address":            {"status --addr=", `--addr is empty: set it to host:port`},
		"bad address":           {"status --addr 127.0.0.1", `--addr "127.0.0.1" is not host:port, such as 127.0.0.1:8001`},
		"backup file is there":  {"backup /dev/null", `/dev/null exists: choose another file, or pass --force`},
		"node without address":  {"node add n4", `expected "<raft-addr>"`},
		"gateway alone":         {"serve --gateway-addr 127.0.0.1:27001", `--gateway-addr needs --upstream`},
		"another cluster":       {"serve --namespace shared --upstream http://h --nodes 127.0.0.1:8001,n2:8001", `--nodes names n2:8001, but onced serve would start its own node`},
		"another port":          {"serve --namespace shared --upstream http://h --nodes localhost:8002", `--nodes names localhost:8002`},
		"a plain gateway":       {"serve --namespace shared --upstream http://h --tls x.pem --http-cert c.pem --http-key k.pem", `add --gateway-tls`},
		"upstream, no scheme":   {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream 127.0.0.1:27002", `--upstream "127.0.0.1:27002": begin it with http://`},
		"upstream, no host":     {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://:9900", `--upstream "http://:9900" has no host`},
		"upstream, another":     {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h?a", `--upstream "http://h?a": remove the credentials, query and fragment`},
		"upstream, a query":     {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h --upstream-health /health?a", `--upstream-health "/health?a": remove the query`},
		"upstream, its path":    {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h --upstream-health health", `--upstream-health "health": begin it with /`},
		"gateway beyond":        {"serve --namespace shared --gateway-addr 0.0.0.0:27001 --upstream http://h", `--gateway-addr 0.0.0.0:27001 can be reached by other hosts`},
		"gateway lease":         {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h --gateway-lease 0s", `--gateway-lease 0s: use 1s to 1h`},
		"gateway namespace":     {"serve --gateway-addr 127.0.0.1:27001 --upstream http://h --gateway-namespace header:", `--gateway-namespace "header:": use authorization`},
		"gateway buffers":       {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h --gateway-max-buffered 1", `--gateway-max-buffered 1: use at least 1MiB`},
		"waiters per key":       {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h --max-waiters-per-key 0", `--max-waiters-per-key 0: use at least 1`},
		"service":               {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h --service a/b", `--service "a/b": use 1 to 64 letters`},
		"gateway, no nodes":     {"gateway --namespace shared --service s --upstream http://h", "--nodes is missing: list the cluster's nodes, such as --nodes n1:8001,n2:8001,n3:8001. To try onced without a cluster, run `onced serve --upstream URL`"},
		"gateway, no upstream":  {"gateway --service s --nodes n1:8001", `--upstream is missing: set it to the URL of the service`},
		"gateway in the open":   {"gateway --namespace shared --service s --nodes n1:8001 --upstream http://h --listen :9001", `--listen :9001 can be reached by other hosts without TLS: listen on 127.0.0.1, set --http-cert and --http-key, or pass --insecure`},
		"gateway, certificate":  {"gateway --namespace shared --service s --nodes n1:8001 --upstream http://h --gateway-tls", `--gateway-tls needs --http-cert and --http-key`},
		"gateway, no file":      {"gateway --service s --nodes n1:8001 --upstream http://h --namespace shared --tls /nowhere.pem", `/nowhere.pem`},
		"gateway, no token":     {"gateway --service s --nodes n1:8001 --upstream http://h --namespace shared --listen 127.0.0.1:0 --token-file /nowhere", `read --token-file /nowhere: no such file`},
		"idle timeout":          {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h --upstream-idle-timeout 0s", `--upstream-idle-timeout 0s: use at least 1ms`},
		"how to get TLS":        {"serve --http-addr 10.0.0.1:8001", "create a cluster file with `onced cert init`"},
		"tls and insecure":      {"serve --tls x.pem --insecure", `--insecure cannot be used with --tls`},
		"migration to what":     {"serve --tls-migration", `--tls-migration needs --tls`},
		"certificate, no key":   {"serve --tls x.pem --http-cert c.pem", `--http-cert and --http-key must be set together`},
		"certificate for what":  {"serve --http-cert c.pem --http-key k.pem", `--http-cert has no effect without --tls or --gateway-tls`},
		"gateway, no TLS":       {"serve --namespace shared --gateway-addr 127.0.0.1:27001 --upstream http://h --gateway-tls", `--gateway-tls needs a certificate`},
		"TLS without a gateway": {"serve --tls x.pem --gateway-tls", `--gateway-tls has no effect without --upstream`},
		"cert alone":            {"cert", `expected one of "init", "ca"`},
		"config alone":          {"config", `expected one of "check", "print"`},
		"check what":            {"config check", `expected "<file>"`},
		"check, no file":        {"config check /nowhere/onced.yaml", `read config file: open /nowhere/onced.yaml: no such file`},
		"check, a directory":    {"config check /", `read config file: read /: is a directory`},
		"print, wrong flag":     {"config print --bogus", `unknown flag --bogus (see: onced config print --help)`},
		"print, wrong value":    {"config print --ttl 1ms", `--ttl 1ms: use 1s to 720h`},
		"version takes nothing": {"version 2", `unexpected argument 2`},
	} {
		t.Run(name, func(t *testing.T) {
			var stdout, stderr bytes.Buffer
			err := run(t.Context(), strings.Fields(tc.args), strings.NewReader(""), &stdout, &stderr)
			if err == nil {
				t.Fatal("no error")
			}
			line := console.OneLine(err)
			if !strings.Contains(line, tc.want) {
				t.Errorf("got %q, want %q in it", line, tc.want)
			}
			if len(line) > 400 || strings.Contains(line, "\n") || stdout.Len()+stderr.Len() > 0 {
				t.Errorf("more than one line: %q, stdout %q, stderr %q", line, &stdout, &stderr)
			}
		})
	}
}

func TestOnlyAResponseWithoutStatusMayMeanRetry(t *testing.T) {
	err := run(t.Context(), strings.Fields("key resolve k --status 200 --body @/nowhere"), strings.NewReader(""), io.Discard, io.Discard)
	if err == nil || !strings.HasPrefix(err.Error(), "read body: ") || strings.Contains(err.Error(), "--retry") {
		t.Errorf("got %v", err)
	}
}

func TestHelpIsPrintedAndIsNoError(t *testing.T) {
	for _, args := range []string{"--help", "serve --help", "key --help", "key claim --help", "config check --help", "config print --help", "node --help", "backup --help", "help", "help serve", "help key claim"} {
		var stdout, stderr bytes.Buffer
		if err := run(t.Context(), strings.Fields(args), strings.NewReader(""), &stdout, &stderr); err != nil {
			t.Errorf("%s: %v", args, err)
		}
		if !strings.HasPrefix(stdout.String(), "Usage: onced") || stderr.Len() > 0 {
			t.Errorf("%s: stdout %q, stderr %q", args, &stdout, &stderr)
		}
	}
}

func TestTheHelpShowsTheFlagsThatPeopleSet(t *testing.T) {
	ofTheGuide := strings.Fields("service preset key key-field caller-url caller-id settle settle-repeat same same-then cancel wait")
	for command, tc := range map[string]struct {
		most          int
		shown, hidden []string
	}{
		"serve":   {52, append([]string{"node-id", "peers", "tls", "ttl", "upstream", "listen"}, ofTheGuide...), []string{"gateway-addr", "gateway-settle", "log-store", "max-in-hand"}},
		"gateway": {40, append([]string{"nodes", "upstream", "namespace", "ttl", "unknown", "not-recorded"}, ofTheGuide...), []string{"gateway-settle", "keep-headers", "gateway-lease", "gateway-tls"}},
	} {
		var help bytes.Buffer
		if err := run(t.Context(), []string{command, "--help"}, nil, &help, nil); err != nil {
			t.Fatal(err)
		}
		lines := regexp.MustCompile(`(?m)^ +(?:-h, )?--([a-z-]+)`).FindAllStringSubmatch(help.String(), -1)
		shown := map[string]bool{}
		for _, l := range lines {
			shown[l[1]] = true
		}
		if len(shown) > tc.most {
			t.Errorf("onced %s --help shows %d flags, want %d at most", command, len(shown), tc.most)
		}
		for _, name := range tc.shown {
			if !shown[name] {
				t.Errorf("onced %s --help does not show --%s", command, name)
			}
		}
		for _, name := range tc.hidden {
			if shown[name] {
				t.Errorf("onced %s --help shows --%s", command, name)
			}
		}
	}
}

func TestTheVersionIsAFlagToo(t *testing.T) {
	var flag, command bytes.Buffer
	if err := errors.Join(run(t.Context(), []string{"--version"}, nil, &flag, nil), run(t.Context(), []string{"version"}, nil, &command, nil)); err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(flag.String(), "onced "+version+" (") || flag.String() != command.String() {
		t.Errorf("got %q and %q", &flag, &command)
	}
}
