package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"

	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/gateway"
)

// samples are three values for each flag of serve: for the command line, the environment and the
// file. They are written as config print shows them. All fit together, except peers with join, and
// tls with insecure.
var samples = map[string][3]string{
	"node-id":                    {"n1", "n2", "n3"},
	"data-dir":                   {"a", "b # b", "c: c"},
	"http-addr":                  {"127.0.0.1:27001", "127.0.0.1:27002", "127.0.0.1:27003"},
	"http-names":                 {"a", "b.example", "c"},
	"raft-addr":                  {"127.0.0.1:27011", "127.0.0.1:27012", "127.0.0.1:27013"},
	"raft-advertise":             {"127.0.0.1:27011", "127.0.0.1:27012", "127.0.0.1:27013"},
	"peers":                      {"n1=127.0.0.1:27011", "n2=127.0.0.1:27012", "n3=127.0.0.1:27013"},
	"await-bootstrap":            {"true", "false", "true"},
	"join":                       {"127.0.0.1:27031", "127.0.0.1:27032", "127.0.0.1:27033"},
	"insecure":                   {"true", "false", "true"},
	"ttl":                        {"1h", "1h30m", "1m30s"},
	"lease":                      {"200ms", "1s", "1h"},
	"unique":                     {"email", "phone", "null"},
	"max-wait":                   {"1s", "2s", "3s"},
	"max-body":                   {"1KiB", "2MiB", "1025"},
	"max-in-hand":                {"1", "2", "3"},
	"max-waiters":                {"1", "2", "3"},
	"drain-delay":                {"1s", "2s", "3s"},
	"log-level":                  {"debug", "warn", "error"},
	"log-format":                 {"json", "text", "json"},
	"log-store":                  {"bolt", "wal", "bolt"},
	"raft-profile":               {"wan", "lan", "wan"},
	"request-timeout":            {"1s", "2s", "3s"},
	"max-clock-skew":             {"2s", "3s", "4s"},
	"snapshot-entries":           {"1", "2", "3"},
	"snapshot-interval":          {"1s", "2s", "3s"},
	"trailing-entries":           {"1", "2", "3"},
	"gateway-addr":               {"127.0.0.1:27021", "127.0.0.1:27022", "127.0.0.1:27023"},
	"upstream":                   {"http://a", "https://b:1/base", "http://[::1]:9900"},
	"service":                    {"payments", "orders", "Sign_ups-2.eu"},
	"upstream-health":            {"/health", "/ready", "/"},
	"upstream-host":              {"true", "false", "true"},
	"upstream-idle-timeout":      {"1s", "2s", "3s"},
	"gateway-preset":             {"off", "off", "off"}, // the others set further flags: see preset_test.go
	"gateway-key":                {"required", "off", "optional"},
	"gateway-key-header":         {"X-Idempotency-Key", "webhook-id", "PayPal-Request-Id"},
	"gateway-on-lapse":           {"block", "block", "block"},
	"gateway-settle":             {"/outcome", "/asked", "/done"},
	"gateway-unknown":            {"500", "502", "504"},
	"gateway-wait":               {"1s", "2s", "1h"},
	"gateway-errors":             {"problem", "ucp", "acp"},
	"gateway-same":               {"a", "b.c", "d"},
	"gateway-same-within":        {"1m", "2m", "1s"},
	"gateway-same-then":          {"warn", "refuse", "warn"},
	"gateway-caller-url":         {"/me", "/user", "/who"},
	"gateway-caller-id":          {"id", "user.id", "header:X-User"},
	"gateway-caller-headers":     {"X-A", "X-B", "X-C"},
	"gateway-renewed-token":      {"run", "refuse", "run"},
	"gateway-settle-repeat":      {"Host", "X-A", "X-B"},
	"access-log":                 {"true", "false", "true"},
	"third-party":                {"false", "false", "false"}, // true does not fit with settle
	"gateway-cancel":             {"false", "false", "true"},
	"gateway-settle-header":      {"X-A", "X-B", "X-C"},
	"gateway-settle-header-file": {"a.txt", "b.txt", "c.txt"},
	"gateway-lease":              {"1s", "2s", "1h"},
	"gateway-timeout":            {"1s", "2s", "1h"},
	"gateway-max-request":        {"1", "1KiB", "16MiB"},
	"gateway-max-response":       {"1", "1KiB", "16MiB"},
	"gateway-keep-headers":       {"X-A", "x-b", "X-Charge"},
	"gateway-not-recorded":       {"401", "409", "418"},
	"gateway-cors-origins":       {"*", "https://a.example", "http://localhost:3000"},
	"gateway-recorded":           {"429", "425", "421"},
	"gateway-namespace":          {"caller,host", "caller,header:X-Tenant", "caller,cookie:session"},
	"gateway-max-buffered":       {"1MiB", "2MiB", "1GiB"},
	"max-waiters-per-key":        {"1", "2", "3"},
	"max-store":                  {"64MiB", "1GiB", "65MiB"},
	"tls":                        {"a.pem", "b.pem", "c.pem"},
	"tls-migration":              {"true", "false", "true"},
	"open-metrics":               {"true", "false", "true"},
	"http-cert":                  {"a.pem", "b.pem", "c.pem"},
	"http-key":                   {"a.key", "b.key", "c.key"},
	"gateway-tls":                {"true", "false", "true"},

	"max-in-hand-per-namespace": {"1", "2", "3"},

	"gateway-key-field": {"id", "payment.id", "a"},
	"gateway-ignore":    {"sent_at", "e.f", "c"},
	"gateway-canonical": {"true", "false", "true"},
}

// writeFile writes a file in its own directory, and returns the path.
func writeFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "onced.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// byDefault has the default settings of serve.
func byDefault(t testing.TB) *serveCmd {
	t.Helper()
	c := &cli{}
	c.Serve.environ = func() []string { return nil }
	if _, err := parse(c, []string{"serve"}, io.Discard); err != nil {
		t.Fatal(err)
	}
	return &c.Serve
}

// printed returns the lines of config print, as value and origin by name.
func printed(t *testing.T, c *serveCmd) map[string][2]string {
	t.Helper()
	var out bytes.Buffer
	if err := c.printSettings(&out, nil); err != nil {
		t.Fatal(err)
	}
	lines := map[string][2]string{}
	for line := range strings.Lines(out.String()) {
		i := strings.LastIndex(line, " # ")
		name, value, _ := strings.Cut(strings.TrimPrefix(line[:i], "# "), ": ") // a single node's peers are a comment
		lines[name] = [2]string{strings.TrimSpace(value), strings.TrimSpace(line[i+3:])}
	}
	return lines
}

func TestEveryFlagByCommandLineEnvironmentAndFile(t *testing.T) {
	bare := byDefault(t)
	defaults := printed(t, bare)
	for _, flag := range bare.flags {
		if flag.Name == "config" || flag.Name == "help" || isGatewaysName(flag, flag.Name) { // serve_test.go has those
			continue
		}
		for _, set := range []int{0b000, 0b001, 0b010, 0b100, 0b111} { // each source alone, and all combinations
			t.Run(fmt.Sprintf("%s/%03b", flag.Name, set), func(t *testing.T) { tryOrigins(t, flag, set, defaults[flag.Name][0]) })
		}
	}
}

// tryOrigins sets the flag in some of the command line, the environment and the file. Each bit of
// set stands for one of them.
func tryOrigins(t *testing.T, flag *kong.Flag, set int, want string) {
	values, ok := samples[flag.Name]
	if !ok {
		t.Fatal("there are no samples for this flag")
	}
	from := "default"
	args, text := []string{"config", "print"}, ""
	if set&1 != 0 {
		text = "# first line\n" + flag.Name + ": " + strconv.Quote(values[2])
		args = append(args, "--config", writeFile(t, text))
		want, from = values[2], args[3]+", line 2"
	}
	if set&2 != 0 {
		t.Setenv(variableOf(flag.Name), values[1])
		want, from = values[1], "environment "+variableOf(flag.Name)
	}
	if set&4 != 0 {
		args = append(args, "--"+flag.Name+"="+values[0])
		want, from = values[0], "flag"
	}
	if flag.Target.Kind() == reflect.Slice && from != "default" {
		want = "[" + inYAML(want) + "]"
	} else if from != "default" {
		want = inYAML(want)
	}
	var c cli
	if _, err := parse(&c, args, new(bytes.Buffer)); err != nil {
		t.Fatal(err)
	}
	if got := printed(t, &c.Config.Print.serveCmd)[flag.Name]; got != [2]string{want, from} {
		t.Errorf("got %q, want %q", got, [2]string{want, from})
	}
}

// inYAML returns a text as config print shows it.
func inYAML(text string) string {
	return asYAML(flagsOf(&gateway.Route{Path: text})[0])
}

// settings returns the settings of a node, without their origins.
func settings(c serveCmd) serveCmd {
	routes := c.routes
	c.Config, c.sources = "", sources{}
	for _, r := range routes {
		c.routes = append(c.routes, &fileRoute{Route: r.Route})
	}
	return c
}

func TestWhatIsPrintedIsAFileOfTheSameSettings(t *testing.T) {
	for place, where := range []string{"command line", "environment", "file"} {
		t.Run(where, func(t *testing.T) {
			args, file := []string{}, everySetting
			for name, values := range samples {
				if name == "join" || name == "insecure" || name == "gateway-same-then" { // these contradict other samples
					continue
				}
				switch place {
				case 0:
					args = append(args, "--"+name+"="+values[place])
				case 1:
					t.Setenv(variableOf(name), values[place])
				case 2:
					file += name + ": " + strconv.Quote(values[place]) + "\n"
				}
			}
			path := writeFile(t, file)
			var out bytes.Buffer
			if err := run(t.Context(), append([]string{"config", "print", "--config", path}, args...), nil, &out, new(bytes.Buffer)); err != nil {
				t.Fatal(err)
			}
			want, err := parseServe(t, file, args...)
			if err != nil {
				t.Fatal(err)
			}
			for name := range samples {
				os.Unsetenv(variableOf(name)) // t.Setenv restores the old value after the test
			}
			got, err := parseServe(t, out.String())
			if err != nil {
				t.Fatalf("%v in\n%s", err, &out)
			}
			if len(want.routes) == 0 || !reflect.DeepEqual(settings(got), settings(want)) {
				t.Errorf("got %+v, want %+v, by\n%s", settings(got), settings(want), &out)
			}
		})
	}
}

func TestAnErrorInAValueNamesWhereItCameFrom(t *testing.T) {
	const atHand = "--http-addr 127.0.0.1:27001"
	for name, tc := range map[string]struct {
		file string
		args string
		want string // FILE is replaced by its path
	}{
		"of serve":               {"\nttl: 1ms", "", "FILE, line 2: --ttl 1ms: use 1s to 720h"},
		"of the cluster":         {"node-id: n/1", "", `FILE, line 1: node id "n/1": use 1 to 64`},
		"of the gateway":         {"gateway-addr: 127.0.0.1:27001\nupstream: http://h\n\ngateway-lease: 1ms", "", "FILE, line 4: --gateway-lease 1ms: use 1s to 1h"},
		"an address":             {"http-addr: 0.0.0.0:8001", "", "FILE, line 1: --http-addr 0.0.0.0:8001 can be reached by other hosts"},
		"an upstream":            {"gateway-addr: 127.0.0.1:27001\nupstream:\n- http://h\n- ftp://h", "", `FILE, line 2: --upstream "ftp://h"`},
		"an upstream left out":   {"\ngateway-addr: 127.0.0.1:27001", "", "FILE, line 2: --gateway-addr needs --upstream"},
		"routes alone":           {"\n\nroutes: [{path: /}]", "", "FILE, line 3: routes need --upstream"},
		"peers of the file":      {"ttl: 1h\npeers: {n2: '127.0.0.1:27012'}", "", "FILE, line 2: peer list does not include this node (n1)"},
		"peers and join":         {"ttl: 1h\npeers: {n1: '127.0.0.1:7001'}", "--join 127.0.0.1:27012", "FILE, line 2: both --join and --peers"},
		"of the command line":    {"ttl: 1h", "--ttl 1ms", "--ttl 1ms: use 1s to 720h"},
		"of another flag":        {"ttl: 1h", "--lease 1ms", "--lease 1ms: use 100ms to 1h"},
		"of a route":             {"gateway-addr: 127.0.0.1:27001\nupstream: http://h\nroutes:\n- path: /a\n  ttl: 1ms", "", "FILE, line 5: route /a: ttl 1ms: use 1s to 720h"},
		"in the default, once":   {"gateway-addr: 127.0.0.1:27001\nupstream: http://h\ngateway-lease: 1ms\nroutes:\n- path: /a", "", "FILE, line 3: --gateway-lease 1ms: use 1s to 1h"},
		"in the default, a flag": {"gateway-addr: 127.0.0.1:27001\nupstream: http://h\nroutes:\n- path: /a", "--gateway-lease 1ms", "--gateway-lease 1ms: use 1s to 1h"},
	} {
		t.Run(name, func(t *testing.T) {
			path := writeFile(t, withScope(tc.file))
			want := strings.ReplaceAll(tc.want, "FILE", path)
			for _, command := range []string{"serve", "config print"} {
				args := strings.Fields(command + " --config " + path + " --data-dir " + t.TempDir() + " " + tc.args)
				var stdout bytes.Buffer
				err := run(t.Context(), args, nil, &stdout, new(bytes.Buffer))
				if err == nil || !strings.HasPrefix(console.OneLine(err), want) || strings.Contains(err.Error(), "\n") || stdout.Len() > 0 {
					t.Errorf("%s: got %v, want %s and no more; stdout %q", command, err, want, &stdout)
				}
			}
		})
	}
	t.Setenv("ONCED_TTL", "1ms")
	if _, err := parseServe(t, "ttl: 1h"); err != nil {
		t.Error(err)
	}
	err := run(t.Context(), strings.Fields("serve --config "+writeFile(t, "ttl: 1h")+" "+atHand), nil, new(bytes.Buffer), new(bytes.Buffer))
	if err == nil || err.Error() != "environment ONCED_TTL: --ttl 1ms: use 1s to 720h" {
		t.Errorf("of the environment: %v", err)
	}
}

// wrongValues are invalid values for each flag of serve.
var wrongValues = map[string]string{
	"node-id": "n/1", "data-dir": "''", "http-addr": "nowhere", "raft-addr": "nowhere", "raft-advertise": "0.0.0.0:1", "peers": "n1=nowhere", "join": "nowhere", "await-bootstrap": "maybe", "insecure": "maybe",
	"ttl": "1ms", "lease": "1ms", "unique": "'[a]'", "max-wait": "1ms", "max-body": "1", "max-in-hand": "0", "max-waiters": "-1", "drain-delay": "1h",
	"log-level": "loud", "log-format": "xml", "log-store": "paper", "raft-profile": "space", "request-timeout": "1ms", "max-clock-skew": "1us",
	"snapshot-entries": "0", "snapshot-interval": "1ms", "trailing-entries": "0",
	"gateway-addr": "nowhere", "upstream": "nowhere", "service": "a/b", "upstream-health": "health", "upstream-host": "maybe", "upstream-idle-timeout": "1us",
	"gateway-preset": "payments", "gateway-key": "perhaps", "gateway-on-lapse": "shrug", "gateway-lease": "1ms", "gateway-timeout": "1us", "gateway-max-request": "1GiB",
	"gateway-max-response": "0", "gateway-keep-headers": "Set-Cookie", "gateway-namespace": "moon", "gateway-key-header": "a b", "gateway-max-buffered": "1", "max-waiters-per-key": "0",
	"tls": "[]", "tls-migration": "maybe", "open-metrics": "maybe", "http-cert": "[]", "http-key": "[]", "gateway-tls": "maybe",
	"max-in-hand-per-namespace": "-1", "max-store": "1KiB",
	"gateway-not-recorded": "[401, 200]", "gateway-recorded": "[many]", "gateway-cors-origins": "shop.example",
	"http-names": "http://a", "gateway-key-field": "a..b", "gateway-ignore": "a..b", "gateway-canonical": "maybe",
	"gateway-settle": "outcome", "gateway-settle-header": "a b", "gateway-settle-header-file": "value.txt",
	"gateway-errors": "html", "gateway-unknown": "[many]", "gateway-wait": "1ms",
	"gateway-same": "a..b", "gateway-same-within": "1ms", "gateway-same-then": "x", "gateway-cancel": "maybe",
	"gateway-caller-url": "me", "gateway-caller-id": "a..b", "gateway-caller-headers": "a b", "gateway-renewed-token": "x", "gateway-settle-repeat": "Cookie",
	"access-log": "maybe", "third-party": "maybe",
}

func TestAWrongValueOfEveryFlagIsReportedWithItsLine(t *testing.T) {
	for name := range samples {
		t.Run(name, func(t *testing.T) {
			if wrongValues[name] == "" {
				t.Fatal("there is no wrong value for this flag")
			}
			path := writeFile(t, withScope("# first line\n"+name+": "+wrongValues[name]+"\n"))
			var stdout bytes.Buffer
			if err := run(t.Context(), []string{"config", "check", path}, nil, &stdout, new(bytes.Buffer)); err == nil {
				t.Errorf("nothing is wrong: %s", &stdout)
			}
			for line := range strings.Lines(stdout.String()) {
				if !strings.HasPrefix(line, path+", line 2: ") && !strings.HasPrefix(line, path+": --nodes is missing") && !strings.HasPrefix(line, path+": --service is missing") {
					t.Errorf("got %q", line)
				}
			}
		})
	}
}

func FuzzTextIsReadBack(f *testing.F) {
	for _, s := range []string{"", "null", "yes", "a # b", "a: b", "- a", "*a", "&a b", "!!str a", " a ", "a\nb", "\x7f", "\u2028", "]", "a, b", "|", ">", "%", "---", "<<", "é", "0:", "a:"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if !utf8.ValidString(s) {
			return
		}
		r := gateway.Route{Path: s, Methods: []string{s, s}}
		flags := flagsOf(&r)
		text := "path: " + asYAML(flags[0]) + " # a: comment\nmethods: " + asYAML(flags[1]) + " # another"
		var read struct {
			Path    string
			Methods []string
		}
		if err := yaml.Unmarshal([]byte(text), &read); err != nil || read.Path != s || !slices.Equal(read.Methods, r.Methods) {
			t.Fatalf("%q is written as\n%s\nand read as %q, %v", s, text, read, err)
		}
	})
}
