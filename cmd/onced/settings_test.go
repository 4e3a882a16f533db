package main

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/cluster"
)

// everyWay sets a flag by the command line, a variable and the file.
func everyWay(t *testing.T, name, value string, check func(t *testing.T, c serveCmd, err error)) {
	t.Helper()
	t.Run("flag", func(t *testing.T) {
		c, err := parseServe(t, "", "--"+name+"="+value)
		check(t, c, err)
	})
	t.Run("variable", func(t *testing.T) {
		t.Setenv(variableOf(name), value)
		c, err := parseServe(t, "")
		check(t, c, err)
	})
	t.Run("file", func(t *testing.T) {
		c, err := parseServe(t, name+": "+strconv.Quote(value))
		check(t, c, err)
	})
}

func TestWhatIsAroundAValueDoesNotCount(t *testing.T) {
	for name, wrap := range map[string]func(string) string{
		"spaces":             func(s string) string { return "  " + s + "\t" },
		"a Windows line end": func(s string) string { return s + "\r" },
		"quotes of Docker":   func(s string) string { return `"` + s + `"` },
		"curled quotes":      func(s string) string { return "“" + s + "”" },
		"all of them":        func(s string) string { return "\" “" + s + " ” \"\r\n" },
	} {
		t.Run(name, func(t *testing.T) {
			for setting, want := range map[string]struct {
				value string
				of    func(serveCmd) any
				is    any
			}{
				"data-dir":     {"/var/lib/onced", func(c serveCmd) any { return c.DataDir }, "/var/lib/onced"},
				"node-id":      {"n7", func(c serveCmd) any { return c.NodeID }, "n7"},
				"ttl":          {"2h", func(c serveCmd) any { return c.Default.TTL }, 2 * time.Hour},
				"max-body":     {"2MiB", func(c serveCmd) any { return c.MaxBody }, int64(2 << 20)},
				"max-in-hand":  {"7", func(c serveCmd) any { return c.MaxInFlight }, 7},
				"insecure":     {"true", func(c serveCmd) any { return c.Insecure }, true},
				"log-format":   {"json", func(c serveCmd) any { return c.LogFormat }, "json"},
				"raft-profile": {"wan", func(c serveCmd) any { return c.Profile }, "wan"},
				"unique":       {"email, phone ,'name'", func(c serveCmd) any { return c.Unique }, []string{"email", "phone", "name"}},
				"upstream":     {"http://a, http://b", func(c serveCmd) any { return c.Upstream }, []string{"http://a", "http://b"}},
				"peers":        {"n1 = 127.0.0.1:7001 , n2='127.0.0.1:7002'", func(c serveCmd) any { return c.Peers }, []cluster.Peer{{ID: "n1", Addr: "127.0.0.1:7001"}, {ID: "n2", Addr: "127.0.0.1:7002"}}},
			} {
				t.Run(setting, func(t *testing.T) {
					everyWay(t, setting, wrap(want.value), func(t *testing.T, c serveCmd, err error) {
						if err != nil || !reflect.DeepEqual(want.of(c), want.is) {
							t.Errorf("got %q, %v", want.of(c), err)
						}
					})
				})
			}
		})
	}
}

// Two names that differed only by a space were accepted as two names.
func TestNamesThatSpacesToldApartAreOne(t *testing.T) {
	everyWay(t, "unique", "email, email , ,phone", func(t *testing.T, c serveCmd, err error) {
		if warnings, wrong := c.splitErrors(c.configErrors()); err != nil || wrong != nil || len(warnings) > 0 || !slices.Equal(c.Unique, []string{"email", "phone"}) {
			t.Errorf("got %q, %v, %v, %v", c.Unique, err, wrong, warnings)
		}
	})
}

// Wrapper scripts append their users' flags to their own.
func TestTheLastNamespaceCounts(t *testing.T) {
	c, err := parseServe(t, "", "--gateway-namespace=header:X-A,host", "--gateway-namespace=authorization,'header:X-B'")
	if want := "authorization,header:X-B"; err != nil || c.Default.Namespace != want {
		t.Errorf("it is %q (%v), want %q", c.Default.Namespace, err, want)
	}
}

func TestTheHomeDirectoryMayBeATilde(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	everyWay(t, "data-dir", "~/onced", func(t *testing.T, c serveCmd, err error) {
		if err != nil || c.DataDir != filepath.Join(home, "onced") {
			t.Errorf("got %q, %v", c.DataDir, err)
		}
	})
}

// If a node has its data in a directory with quotes in its name, it must not create an empty one
// next to it.
func TestADirectoryInUseKeepsItsName(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	for _, name := range []string{`"data"`, "data ", "~/data"} {
		t.Run(name, func(t *testing.T) {
			for _, used := range []bool{false, true} {
				if err := os.MkdirAll(name, 0o700); err != nil { // as left by an earlier start that failed
					t.Fatal(err)
				}
				if used {
					if err := os.WriteFile(filepath.Join(name, "identity"), nil, 0o600); err != nil {
						t.Fatal(err)
					}
				}
				everyWay(t, "data-dir", name, func(t *testing.T, c serveCmd, err error) {
					warnings, wrong := c.splitErrors(c.configErrors())
					if err != nil || wrong != nil || (c.DataDir == name) != used || (len(warnings) == 1) != used {
						t.Errorf("in use %v: got %q, %v, %v, warnings %v", used, c.DataDir, err, wrong, warnings)
					}
				})
			}
		})
	}
}

func TestVariablesThatAreNoSettingsAreReported(t *testing.T) {
	for variable, want := range map[string]string{
		"ONCED_URL=http://onced:8001": "ONCED_URL is not a setting, and has no effect",
		"ONCED_HELM=1":                "ONCED_HELM is not a setting, and has no effect",
		"ONCED_HTTP_PORT=8001":        "ONCED_HTTP_PORT is not a setting, and has no effect",
		"ONCED_TLS_CERTIFICATE=x":     "ONCED_TLS_CERTIFICATE is not a setting, and has no effect",
		"ONCED_ADDR=127.0.0.1:8001":   "",
		"ONCED_NODE_ID=n1":            "",
		"PEERS=x":                     "",
		// Set by Kubernetes for services named onced and onced-peers.
		"ONCED_SERVICE_HOST=10.0.0.7":               "",
		"ONCED_SERVICE_PORT=8001":                   "",
		"ONCED_SERVICE_PORT_HTTP=8001":              "",
		"ONCED_PORT=tcp://10.0.0.7:8001":            "",
		"ONCED_PORT_8001_TCP=tcp://10.0.0.7:8001":   "",
		"ONCED_PORT_8001_TCP_ADDR=10.0.0.7":         "",
		"ONCED_PEERS_PORT=tcp://10.0.0.7:7001":      "",
		"ONCED_PEERS_SERVICE_HOST=10.0.0.7":         "",
		"ONCED_PEERS_PORT_7001_TCP_PROTO=tcp":       "",
		"ONCED_NAME=/web/onced":                     "", // set by Docker for a linked container, like the next one
		"ONCED_ENV_PATH=/usr/local/sbin:/usr/local": "",
	} {
		t.Run(variable, func(t *testing.T) {
			c := &cli{}
			c.Serve.environ = func() []string { return []string{"HOME=/root", variable} }
			if _, err := parse(c, []string{"serve"}, nil); err != nil {
				t.Fatal(err)
			}
			warnings, err := c.Serve.splitErrors(c.Serve.configErrors())
			if err != nil || len(warnings) != min(len(want), 1) || want != "" && !strings.Contains(warnings[0].Error(), want) {
				t.Errorf("got %v, %v, want %q", warnings, err, want)
			}
		})
	}
}

func TestAMisspeltVariableStopsTheStart(t *testing.T) {
	for variable, meant := range map[string]string{
		"ONCED_UNIQE": "ONCED_UNIQUE", "ONCED_TTLL": "ONCED_TTL", "ONCED_JION": "ONCED_JOIN", "ONCED_PEARS": "ONCED_PEERS",
		"ONCED_PEER": "ONCED_PEERS", "ONCED_unique": "ONCED_UNIQUE", "ONCED_NAMESPACES": "ONCED_NAMESPACE",
	} {
		t.Run(variable, func(t *testing.T) {
			t.Setenv(variable, "x")
			c, _ := parseServe(t, "", "--upstream=http://h")
			if _, err := c.splitErrors(c.configErrors()); err == nil || !strings.Contains(err.Error(), variable+" is not a setting: write "+meant+",") {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestTheVariablesOfTheOtherCommandAreNoMisspellings(t *testing.T) {
	node, _ := parseServe(t, "")
	both := []*sources{&node.sources, &parseGateway(t, "").sources}
	for i, reader := range both {
		variables := map[string]string{}
		for _, flag := range both[1-i].flags {
			for _, name := range append([]string{flag.Name}, flag.Aliases...) {
				if reader.find(name) == nil {
					variables[variableOf(name)] = "x"
				}
			}
		}
		reader.reportVariables(variables, true)
		if warnings, err := reader.splitErrors(reader.wrong); err != nil || len(variables) == 0 {
			t.Errorf("%v, warnings %v", err, warnings)
		}
	}
}

func TestAListInBracketsIsReported(t *testing.T) {
	everyWay(t, "unique", `["email","phone"]`, func(t *testing.T, c serveCmd, err error) {
		if _, wrong := c.splitErrors(c.configErrors()); err != nil || wrong == nil || !strings.Contains(wrong.Error(), `--unique "[\"email\"": it is read as`) {
			t.Errorf("got %v, %v", err, wrong)
		}
	})
}

// Compose and other templates leave a value empty if their variable is not set.
func TestEmptyPeersOrAnEmptyJoinStopTheStart(t *testing.T) {
	for _, name := range []string{"peers", "join"} {
		everyWay(t, name, "", func(t *testing.T, c serveCmd, err error) {
			if _, wrong := c.splitErrors(c.configErrors()); err != nil || wrong == nil || !strings.Contains(wrong.Error(), "--"+name+" is empty") {
				t.Errorf("%s: got %v, %v", name, err, wrong)
			}
		})
	}
	var printed bytes.Buffer
	if err := run(t.Context(), []string{"config", "print"}, nil, &printed, nil); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"peers: n1=127.0.0.1:7001\njoin: ''", "peers: []\njoin: 127.0.0.1:7002", printed.String()} {
		if c, err := parseServe(t, file); err != nil || len(c.configErrors()) > 0 {
			t.Errorf("%s\ngives %v, %v", file, err, c.configErrors())
		}
	}
}

func TestAnErrorNamesTheVariableThatNobodyThoughtOf(t *testing.T) {
	t.Setenv("ONCED_TLS", "/etc/onced.pem")
	c, err := parseServe(t, "node-id: n1\ninsecure: true\n")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.splitErrors(c.configErrors()); err == nil || !strings.HasSuffix(err.Error(), "line 2 and environment ONCED_TLS: --insecure cannot be used with --tls: remove it, and use --tls-migration while the cluster migrates to TLS") {
		t.Errorf("it says %v", err)
	}
}

func TestANodeDoesNotStartWithAGatewayThatCannotWork(t *testing.T) {
	const begin = "gateway-addr: 127.0.0.1:27001\nupstream: [http://127.0.0.1:27002, 'http://127.0.0.1:27003']\n"
	for name, tc := range map[string]struct{ file, want string }{
		"a route as in Express": {begin + "routes:\n- path: /orders/:id/pay", `line 4: route /orders/:id/pay: path "/orders/:id/pay" is matched literally: write "/orders/{id}/pay"`},
		"a port of an upstream": {strings.ReplaceAll(begin, "27003", "99000"), "line 2: --upstream http://127.0.0.1:99000: there is no port 99000"},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := parseServe(t, tc.file)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.splitErrors(c.configErrors()); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("serve: %v", err)
			}
			var stdout bytes.Buffer
			if err := run(t.Context(), []string{"config", "check", c.Config}, nil, &stdout, nil); err == nil || !strings.Contains(stdout.String(), tc.want) {
				t.Errorf("config check: %v, %s", err, &stdout)
			}
		})
	}
}

func TestANodeOnLoopbackKnowsTheNamesOfItsSettings(t *testing.T) {
	c, err := parseServe(t, "", "--http-names=proxy.example", "--raft-advertise=n1.example:7001", "--peers=n1=n1.example:7001,n2=n2.example:7001")
	for _, name := range []string{"localhost", "proxy.example", "n1.example", "n2.example"} {
		if !slices.Contains(c.knownNames(), name) {
			t.Errorf("%s is not in %q (%v)", name, c.knownNames(), err)
		}
	}
	if c, _ := parseServe(t, "", "--http-addr=:8001"); c.knownNames() != nil {
		t.Errorf("for other hosts it may have other names than %q", c.knownNames())
	}
	if c, _ := parseServe(t, "", "--http-addr=:8001", "--http-names=onced.example"); !slices.Contains(c.knownNames(), "onced.example") {
		t.Errorf("for other hosts it has the names %q", c.knownNames())
	}
}
