package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/gateway"
)

// parseServe parses a command line of serve, with a YAML file if one is given.
func parseServe(t *testing.T, file string, args ...string) (serveCmd, error) {
	t.Helper()
	args = append([]string{"serve"}, args...)
	if file != "" {
		path := filepath.Join(t.TempDir(), "onced.yaml")
		if err := os.WriteFile(path, []byte(withScope(file)), 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, "--config", path)
	}
	var c cli
	_, err := parse(&c, args, io.Discard)
	return c.Serve, errors.Join(err, c.Serve.wrong.Err())
}

func TestOneStructTakesFlagsEnvironmentAndFile(t *testing.T) {
	want := []cluster.Peer{{ID: "n1", Addr: "127.0.0.1:7001"}, {ID: "n2", Addr: "127.0.0.1:7002"}}
	check := func(name string, c serveCmd, err error) {
		t.Helper()
		switch {
		case err != nil:
			t.Errorf("%s: %v", name, err)
		case !reflect.DeepEqual(c.Peers, want) || !reflect.DeepEqual(c.Unique, []string{"email", "phone"}):
			t.Errorf("%s: peers %v, unique %v", name, c.Peers, c.Unique)
		case c.Default.TTL != time.Hour || c.MaxBody != 2<<20 || !c.Insecure || c.LogLevel != -4:
			t.Errorf("%s: ttl %v, max body %d, insecure %v, level %v", name, c.Default.TTL, c.MaxBody, c.Insecure, c.LogLevel)
		}
	}
	c, err := parseServe(t, "", "--peers", "n1=127.0.0.1:7001,n2=127.0.0.1:7002", "--unique", "email,phone",
		"--ttl", "1h", "--max-body", "2MiB", "--insecure", "--log-level", "debug")
	check("flags", c, err)
	c, err = parseServe(t, `
# comment
peers:
  n1: 127.0.0.1:7001
  n2: 127.0.0.1:7002
unique: [email, phone]
ttl: 1h
max-body: 2097152
insecure: true
log-level: debug
`)
	check("file", c, err)
	c, err = parseServe(t, `
peers: n1=127.0.0.1:7001,n2=127.0.0.1:7002
unique: email,phone
ttl: "1h"
max-body: 2MiB
insecure: yes
log-level: DEBUG
`)
	check("file, plain values", c, err)
	for name, value := range map[string]string{
		"ONCED_PEERS": "n1=127.0.0.1:7001,n2=127.0.0.1:7002", "ONCED_UNIQUE": "email,phone", "ONCED_TTL": "1h",
		"ONCED_MAX_BODY": "2MiB", "ONCED_INSECURE": "true", "ONCED_LOG_LEVEL": "debug",
	} {
		t.Setenv(name, value)
	}
	c, err = parseServe(t, "")
	check("environment", c, err)
}

func TestFlagsGoBeforeEnvironmentAndThatBeforeTheFile(t *testing.T) {
	const file = "node-id: file\ndata-dir: file\nttl: 1h"
	t.Setenv("ONCED_NODE_ID", "environment")
	t.Setenv("ONCED_DATA_DIR", "environment")
	c, err := parseServe(t, file, "--node-id", "flag")
	if err != nil {
		t.Fatal(err)
	}
	if c.NodeID != "flag" || c.DataDir != "environment" || c.Default.TTL != time.Hour || c.Lease != 30*time.Second {
		t.Errorf("got %q, %q, %v, %v", c.NodeID, c.DataDir, c.Default.TTL, c.Lease)
	}
}

func TestTheFileMayBeNamedByTheEnvironment(t *testing.T) {
	path := filepath.Join(t.TempDir(), "onced.yaml")
	if err := os.WriteFile(path, []byte("node-id: file"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("ONCED_CONFIG", path)
	if c, err := parseServe(t, ""); err != nil || c.NodeID != "file" {
		t.Errorf("got %q, %v", c.NodeID, err)
	}
}

func TestAnEmptyFileSetsNothing(t *testing.T) {
	for _, file := range []string{"\n", "# comment\n", "---\n", "null\n"} {
		if c, err := parseServe(t, file); err != nil || c.NodeID != "n1" {
			t.Errorf("%q: got %q, %v", file, c.NodeID, err)
		}
	}
}

// Files from Windows may have a byte order mark, CR LF at the end of a line, and with PowerShell
// UTF-16.
func TestFilesMayBeSavedOnWindows(t *testing.T) {
	const text = "\ufeffnode-id: n7\r\nunique: [é]\r\n"
	wide := ""
	for _, unit := range utf16.Encode([]rune(text)) {
		wide += string([]byte{byte(unit), byte(unit >> 8)})
	}
	for name, file := range map[string]string{"UTF-8": text, "UTF-16": wide} {
		if c, err := parseServe(t, file); err != nil || c.NodeID != "n7" || !slices.Equal(c.Unique, []string{"é"}) {
			t.Errorf("%s: got %q and %q, %v", name, c.NodeID, c.Unique, err)
		}
	}
}

func TestErrorsInTheFileAreNamedWithTheirLine(t *testing.T) {
	for name, tc := range map[string]struct{ file, want string }{
		"unknown setting":       {"ttl: 1h\nfrobnicate: 1", `line 2: unknown setting "frobnicate"`},
		"underscores":           {"node_id: n1", `line 1: unknown setting "node_id": settings have the same names as the flags`},
		"the file itself":       {"config: x", `line 1: unknown setting "config"`},
		"setting twice":         {"ttl: 1h\nttl: 2h", `line 2: ttl is set twice`},
		"wrong type":            {"ttl: 1h\nmax-in-hand: many", `line 2: max-in-hand: expected a valid`},
		"bad duration":          {"ttl: soon", `line 1: ttl: expected duration but got "soon"`},
		"no value":              {"node-id:", `line 1: node-id: the value is missing`},
		"list of lists":         {"unique: [[a]]", `line 1: unique: use a scalar value`},
		"map of maps":           {"peers:\n  n1: {a: b}", `line 1: peers: use a scalar value`},
		"null in a list":        {"unique:\n- a\n-", `line 1: unique: use a scalar value`},
		"null in a map":         {"peers:\n  n1:", `line 1: peers: use a scalar value`},
		"list for one value":    {"ttl: [1h]", `line 1: ttl: use a scalar value`},
		"map for one value":     {"ttl: {a: 1h}", `line 1: ttl: use a scalar value`},
		"map for a list":        {"unique: {a: b}", `line 1: unique: use a scalar value`},
		"bad peer":              {"peers: n1", `line 1: peers: "n1" is not id=host:port`},
		"not a map":             {"- ttl", `line 1: the file must be a map`},
		"not YAML":              {"a: b: c", `mapping values are not allowed`},
		"more than one":         {"ttl: 1h\n---\nttl: 2h", `more than one YAML document`},
		"bad choice":            {"log-store: paper", `line 1: log-store: "paper" is not one of wal, bolt`},
		"an alias as a name":    {"node-id: &a n1\n*a : n2", `line 2: unknown setting "a"`},
		"an alias to nowhere":   {"ttl: 1h\nnode-id: *a", `line 2: unknown anchor 'a' referenced`},
		"a merge key":           {"<<: {ttl: 1h}", `line 1: unknown setting "<<"`},
		"a list as a name":      {"[ttl]: 1h", `line 1: unknown setting ""`},
		"no text":               {"ttl: 1h\nnode-id: \xff", `line 2: invalid leading UTF-8 octet`},
		"a control character":   {"ttl: 1h\n\nnode-id: \x01", `line 3: control characters are not allowed`},
		"not YAML, on line 1":   {"a: b: c", `line 1: mapping values are not allowed`},
		"not YAML, scanned":     {"ttl: 1h\na: b: c", `line 2: mapping values are not allowed`},
		"not YAML, a list":      {"ttl: 1h\n- y\n", `line 2: did not find expected key`},
		"not YAML, at the end":  {"ttl: 1h\nlease: 1s\n}\n", `line 3: did not find expected key`},
		"not YAML, one line":    {"[", `line 1: did not find expected node content`},
		"not YAML, brackets":    {"ttl: 1h\nunique: [a\nlease: 1s\n", `line 2: did not find expected ',' or ']'`},
		"not YAML, second part": {"ttl: 1h\n---\n- a\nb\n", `line 4: could not find expected ':'`},
		"several":               {"bogus: 1\nttl: soon\nlease:", "lease: the value is missing"},
		"a recursive structure": {"peers: &a [*a]", `peers: use a scalar value`},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := parseServe(t, tc.file)
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
		})
	}
	_, err := parseServe(t, "", "--config", "/nowhere/onced.yaml")
	if err == nil || !strings.Contains(err.Error(), "/nowhere/onced.yaml: no such file") {
		t.Errorf("missing file: %v", err)
	}
}

func TestByteSizes(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "1048576": 1 << 20, "1KiB": 1 << 10, "512 KiB": 512 << 10, "16MiB": 16 << 20, "2GiB": 2 << 30,
	} {
		if got, err := parseSize(text); err != nil || got != want {
			t.Errorf("%q: got %d, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "-1", "1MB", "KiB", "1.5MiB", "9223372036854775807KiB", "1e3"} {
		if got, err := parseSize(text); err == nil {
			t.Errorf("%q: got %d, want an error", text, got)
		}
	}
}

func TestTheDefaultsAreAValidSingleNode(t *testing.T) {
	c, err := parseServe(t, "")
	if err != nil {
		t.Fatal(err)
	}
	if warnings, err := c.splitErrors(c.configErrors()); err != nil || len(warnings) > 0 {
		t.Error(warnings, err)
	}
	config := c.clusterConfig(nil, nil, nil)
	if config.DataDir != "./onced-data" || config.HTTPAddr != "127.0.0.1:8001" || len(config.Peers) > 0 || config.Join != "" {
		t.Errorf("got %+v", config)
	}
}

func TestTheFlagsOfAGatewayHaveTheDefaultsOfPackageGateway(t *testing.T) {
	if got := byDefault(t).gatewaySettings; !reflect.DeepEqual(got, gateway.Defaults) {
		t.Errorf("got  %+v\nwant %+v", got, gateway.Defaults)
	}
}

// TestNodesWhoseGatewaysDifferAreSeen has two nodes that would each run the same key.
func TestNodesWhoseGatewaysDifferAreSeen(t *testing.T) {
	seen := map[string]string{}
	for _, more := range []string{
		"", "service: payments", "gateway-namespace: header:X-Tenant", "gateway-on-lapse: retry", "routes: [{path: /a, canonical: true}]", "routes: [{path: /a, canonical: false}]",
	} {
		settings := func() string {
			c, err := parseServe(t, "gateway-addr: 127.0.0.1:9001\nupstream: [http://127.0.0.1:9900]\n"+more)
			if err != nil {
				t.Fatal(err)
			}
			return c.sharedSettings()(c.Unique)
		}
		s := settings()
		if before, ok := seen[s]; ok || s != settings() {
			t.Errorf("%q and %q have the settings %s, or they vary", more, before, s)
		}
		seen[s] = more
	}
}

func TestSettingsThatShouldAgreeAreTheSameInAnyOrder(t *testing.T) {
	a := serveCmd{Unique: []string{"email", "phone"}, Lease: time.Hour}
	b := serveCmd{Unique: []string{"phone", "email"}, Lease: time.Hour, NodeID: "n2"}
	other := serveCmd{Unique: []string{"email"}, Lease: time.Hour}
	settings := func(c serveCmd) string { return c.sharedSettings()(c.Unique) }
	if settings(a) != settings(b) || settings(a) == settings(other) {
		t.Errorf("got %q, %q, %q", settings(a), settings(b), settings(other))
	}
}

// TestNodesOfReleasesAgree compares the digest of a file with that of release 0.1.0. `onced status`
// reports nodes with different digests, and must not do so during an upgrade. So a newer setting
// only counts if it is used.
func TestNodesOfReleasesAgree(t *testing.T) {
	c, err := parseServe(t, "gateway-addr: 127.0.0.1:9001\nupstream: http://127.0.0.1:9900\ngateway-not-recorded: []\nroutes: [{path: /a, not-recorded: 409}]")
	if err != nil {
		t.Fatal(err)
	}
	const want = `ttl=24h0m0s lease=30s unique=[] gateway=[` +
		`{"Key":"optional","KeyMember":"","OnLapse":"block","TTL":86400000000000,"Lease":15000000000,"Timeout":60000000000,"MaxRequest":1048576,"MaxResponse":524288,` +
		`"KeepHeaders":null,"Ignore":null,"Canonical":false,"Namespace":"authorization","NotRecorded":null},[{"Path":"/a","Methods":null,` +
		`"Key":"","KeyMember":"","OnLapse":"","TTL":0,"Lease":0,"Timeout":0,"MaxRequest":0,"MaxResponse":0,` +
		`"KeepHeaders":null,"Ignore":null,"Canonical":null,"Namespace":"","NotRecorded":[409]}]]`
	if got := c.sharedSettings()(c.Unique); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
