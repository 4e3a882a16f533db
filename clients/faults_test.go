package clients

import (
	"bufio"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/needs"
)

// testSettings: clients read files as Windows saves them, refuse settings that cannot work, and
// warn of dangerous ones. Only one of these clients connects to a node.
func testSettings(t *testing.T, c *cluster, languages []language) {
	dir := t.TempDir()
	save := func(name, text string) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Error(err)
		}
		return file
	}
	read := func(name string) string {
		raw, err := os.ReadFile(c.config[name].(string))
		if err != nil {
			t.Error(err)
		}
		return strings.ReplaceAll(string(raw), "\n", "\r\n")
	}
	saved := map[string]any{
		"caFile":    save("ca.pem", "\ufeffZertifikat für alle Knoten\r\n"+read("caFile")),
		"tokenFile": save("token", inUTF16(read("tokenFile"))),
	}
	damaged := save("damaged.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
	for _, l := range languages {
		l.start(t, c, saved).once(l.name+"/saved-by-windows", nil, value).wants("began 1", "returned "+encode(value["value"]))
		for _, tc := range []struct {
			config map[string]any
			says   string // "" for no output
		}{
			{map[string]any{"nodes": []string{"n1:0"}}, `nodes: .n1:0. is (no|not an) address`},
			{map[string]any{"nodes": []string{"192.0.2.1:8001"}, "caFile": damaged}, `ca_?[fF]ile: a certificate in \S+damaged.pem is damaged`},
			{map[string]any{"nodes": []string{"192.0.2.1:8001"}, "token": "two\nlines"}, `token: a token is one line`},
			{map[string]any{"nodes": []string{"192.0.2.1"}}, `nodes: .192.0.2.1. has no port`},
			{map[string]any{"nodes": []string{"127.0.0.1:8001", "192.0.2.1:8001"}, "token": "secret"}, `OncedError: the token would be sent to http://192.0.2.1:8001 in plain text: .*insecure`},
			{map[string]any{"nodes": []string{"127.example.com:8001"}, "token": "secret"}, `OncedError: the token would be sent`},
			{map[string]any{"nodes": []string{"192.0.2.1:8001"}, "tokenFile": save("empty", "")}, `OncedError: the token would be sent`},
			{map[string]any{"nodes": []string{"http://192.0.2.1:8001"}, "caFile": saved["caFile"], "token": "secret"}, `OncedError: the token would be sent`},
			{map[string]any{"nodes": []string{"192.0.2.1:8001"}}, ""},
			{map[string]any{"nodes": []string{"https://192.0.2.1:8001"}, "token": "secret"}, ""},
			{map[string]any{"nodes": []string{"192.0.2.1:8001"}, "token": "secret", "insecure": true}, ""},
			{map[string]any{"nodes": []string{"127.0.0.1:8001", "127.8.0.2:8001", "localhost:8001", "[::1]:8001"}, "token": "secret"}, ""},
		} {
			said := l.start(t, &cluster{}, tc.config).end()
			if !regexp.MustCompile(tc.says).MatchString(said) || tc.says == "" && said != "" {
				t.Errorf("%s, %v: got %q, want %q", l.name, tc.config, said, tc.says)
			}
		}
	}
}

// testLongestTimes: a timeout and a wait that no timer can hold mean "no limit". The last one is too long for a float.
func testLongestTimes(t *testing.T, c *cluster, l language) {
	for i, long := range []string{"597h", "9223372036854775807s", strings.Repeat("9", 400) + "h"} {
		key, o := l.name+"/longest-"+encode(i), options{"wait": long}
		w := l.start(t, c, map[string]any{"timeout": long})
		first := w.once(key, o, nil)
		first.wants("began 1")
		second := w.once(key, o, none)
		returned := "returned " + encode(value["value"])
		w.once(key+"-meanwhile", o, value).wants("began 1", returned)
		first.finish(value)
		first.wants(returned)
		second.wants(returned)
		if said := w.end(); said != "" {
			t.Errorf("with %.20s, it says: %s", long, said)
		}
	}
}

func inUTF16(text string) string {
	var b strings.Builder
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		b.Write([]byte{byte(unit), byte(unit >> 8)})
	}
	return b.String()
}

// testUsualPort uses an IPv6 address without a port.
func testUsualPort(t *testing.T, c *cluster, languages []language) {
	port, err := net.Listen("tcp", "[::1]:80")
	if err != nil {
		needs.Unmet(t, "this test needs to listen on [::1]:80, which takes IPv6 and usually root: %v", err)
	}
	s := &httptest.Server{Listener: port, Config: &http.Server{Handler: httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: c.nodes[0]})}}
	s.Start()
	defer s.Close()
	for _, l := range languages {
		w := l.start(t, c, map[string]any{"nodes": []string{"http://[::1]"}, "timeout": "1s"})
		w.once(l.name+"/usual-port", nil, value).wants("began 1", "returned "+encode(value["value"]))
	}
}

// testOutage stops the cluster when the work has been done, for longer than a call waits.
func testOutage(t *testing.T, c *cluster, languages []language) {
	for _, l := range languages {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			unrecorded := func(key string) (w *worker, mend func()) {
				node, mend := c.faulty(t, map[string]fault{"complete": {requestLost, always}})
				w = l.start(t, c, map[string]any{"nodes": []string{node}, "timeout": "1s"})
				w.once(key, options{"lease": "1s"}, value).wants("began 1", "threw OutcomeUnknown outcome-unknown")
				return w, mend
			}
			other := l.start(t, c, nil)

			_, mend := unrecorded(l.name + "/outage")
			mend()
			var e event // the outcome is unknown between the end of the lease and the late completion
			eventually.True(t, "the result to be recorded", func() bool {
				e = other.once(l.name+"/outage", nil, none).next()
				return e.Name != "OutcomeUnknown"
			})
			if want := "returned " + encode(value["value"]); e.String() != want {
				t.Errorf("after the outage a call got %s, want %s", e, want)
			}

			ending, _ := unrecorded(l.name + "/ending")
			if said := ending.end(); !strings.Contains(said, l.name+"/ending") || !strings.Contains(said, "`onced key resolve`") {
				t.Errorf("a process that ended before the result was recorded said %q", said)
			}
			other.once(l.name+"/ending", nil, none).wants("threw OutcomeUnknown outcome-unknown")
		})
	}
}

// testSilentNode: one of three nodes gives no responses. It is tried again after growing pauses, and
// never asked to wait for another call.
func testSilentNode(t *testing.T, c *cluster, languages []language) {
	for _, l := range languages {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			working, asked := silentNode(t)
			waiting, askedToo := silentNode(t)
			first := l.start(t, c, map[string]any{"nodes": []string{working, c.nodes[0], c.nodes[1]}})
			second := l.start(t, c, map[string]any{"nodes": []string{waiting, c.nodes[0], c.nodes[1]}})
			var times []time.Time
			for n := 0; len(times) < 3 && !t.Failed(); n++ {
				key := l.name + "/silent-" + encode(n)
				held := first.once(key, nil, none)
				held.wants("began 1")
				retry := second.once(key, nil, none)
				held.finish(outcome{"value": n})
				held.wants("returned " + encode(n))
				retry.wants("returned " + encode(n))
				for len(asked)+len(askedToo) > 0 {
					var r request
					select {
					case r = <-asked:
						times = append(times, r.at)
					case r = <-askedToo:
					}
					if r.prefer != "" {
						t.Errorf("a node that may be silent is asked to %s", r.prefer)
					}
				}
			}
			if len(times) == 3 && times[2].Sub(times[1]) <= times[1].Sub(times[0]) {
				t.Errorf("a silent node was asked at %v", times)
			}
		})
	}
}

type request struct {
	at     time.Time
	prefer string
}

// silentNode accepts requests, and closes each connection after a while.
func silentNode(t *testing.T) (addr string, asked chan request) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	asked = make(chan request, 1000)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return // the test has ended
			}
			go func() {
				defer conn.Close()
				if r, err := http.ReadRequest(bufio.NewReader(conn)); err == nil && !isProbe(r) {
					asked <- request{time.Now(), r.Header.Get("Prefer")}
					time.Sleep(100 * time.Millisecond)
				}
			}()
		}
	}()
	return listener.Addr().String(), asked
}
