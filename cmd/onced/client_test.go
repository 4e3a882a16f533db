package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/internal/tests/loopback"
)

// standIn is a node that gives the same response to every request, and keeps the last request. If that response is
// a success, it responds as a node does to /readyz, and to the calls whose success has no body.
type standIn struct {
	*httptest.Server
	status   int
	response string
	ready    bool   // it says so, whatever its other responses are
	got      string // method, path with query, and body of the last request
}

const readyResponse, recordResponse = `{"status":"ready"}`, `{"state":"claimed"}`

// randomID matches a string from rand.Text, such as the attempt id of a claim.
var randomID = regexp.MustCompile(`"[A-Z2-7]{26}"`)

var callWithoutBody = regexp.MustCompile(`^DELETE |^POST .*/(release|transfer|bootstrap|stored)$`)

func newStandIn(t *testing.T, status int, response string) *standIn {
	t.Helper()
	s := &standIn{status: status, response: response}
	s.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" && (s.ready || s.status/100 == 2) {
			io.WriteString(w, readyResponse)
			return
		}
		body, _ := io.ReadAll(r.Body)
		var fields map[string]any // in the order of their names
		if json.Unmarshal(body, &fields) == nil {
			body, _ = json.Marshal(fields)
		}
		body = randomID.ReplaceAll(body, []byte(`"RANDOM"`))
		s.got = strings.TrimSpace(fmt.Sprintf("%s %s %s", r.Method, r.RequestURI, body))
		if s.status/100 == 2 && callWithoutBody.MatchString(r.Method+" "+r.URL.Path) {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		w.WriteHeader(s.status)
		io.WriteString(w, s.response)
	}))
	t.Cleanup(s.Close)
	return s
}

func (s *standIn) addr() string { return s.Listener.Addr().String() }

// onced runs a command that asks the stand-in.
func (s *standIn) onced(t *testing.T, stdin string, args ...string) (stdout string, err error) {
	t.Helper()
	var out, stderr bytes.Buffer
	err = run(t.Context(), append(args, "--addr", s.addr()), strings.NewReader(stdin), &out, &stderr)
	if stderr.Len() > 0 {
		t.Errorf("stderr: %q", &stderr)
	}
	return out.String(), err
}

func TestEachCommandIsOneCall(t *testing.T) {
	file := filepath.Join(t.TempDir(), "body")
	if err := os.WriteFile(file, []byte("from a file"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := newStandIn(t, 200, `{"leader":"n1","nodes":[{"id":"n1","healthy":true}],"state":"claimed","lease_expires_at":"","keys":[{}],"raft_addr":"","token":""}`)
	for line, want := range map[string]string{
		"key claim k": `POST /v1/keys/k/claim {"attempt_id":"RANDOM","on_lapse":"block"}`,
		"key claim k --fingerprint f --attempt-id a --lease 30s --ttl 24h --on-lapse retry": `POST /v1/keys/k/claim {"attempt_id":"a","fingerprint":"f","lease":"30s","on_lapse":"retry","ttl":"24h"}`,
		"key claim a/b?c%d":                     `POST /v1/keys/a%2Fb%3Fc%25d/claim {"attempt_id":"RANDOM","on_lapse":"block"}`,
		"key renew k --fence 7":                 `POST /v1/keys/k/renew {"fence":7}`,
		"key renew k --fence 7 --lease 1m":      `POST /v1/keys/k/renew {"fence":7,"lease":"1m"}`,
		"key complete k --fence 7 --status 201": `POST /v1/keys/k/complete {"fence":7,"response":{"status":201}}`,
		"key release k --fence 7":               `POST /v1/keys/k/release {"fence":7}`,
		"key fail k --fence 7":                  `POST /v1/keys/k/fail {"fence":7}`,
		"key resolve k --retry":                 `POST /v1/keys/k/resolve {"retry":true}`,
		"key resolve k --status 200 --fence 7":  `POST /v1/keys/k/resolve {"fence":7,"response":{"status":200}}`,
		"key get k":                             `GET /v1/keys/k`,
		"key get --key=-k":                      `GET /v1/keys/-k`,
		"key claim k --same p --same-within 1m --same-then refuse --allow-same o": `POST /v1/keys/k/claim {"allow_same":"o","attempt_id":"RANDOM","on_lapse":"block","same":"p","same_then":"refuse","same_within":"1m"}`,
		"key cancel k --namespace a":                              `POST /v1/keys/k/cancel?namespace=a {}`,
		"key cancel k --namespace a --ttl 48h":                    `POST /v1/keys/k/cancel?namespace=a {"ttl":"48h"}`,
		"key find a/b":                                            `GET /v1/keys?all_namespaces=true&key=a%2Fb`,
		"key get k --local":                                       `GET /v1/keys/k?consistency=local`,
		"key list":                                                `GET /v1/keys?limit=100`,
		"key resolve k --retry --fence 0":                         `POST /v1/keys/k/resolve {"fence":0,"retry":true}`,
		"key claim k --lease 0s --ttl 0s":                         `POST /v1/keys/k/claim {"attempt_id":"RANDOM","lease":"0s","on_lapse":"block","ttl":"0s"}`,
		"key forget k --fence 0":                                  `DELETE /v1/keys/k?fence=0`,
		"key forget k":                                            `DELETE /v1/keys/k`,
		"key forget k --fence 7 --force":                          `DELETE /v1/keys/k?fence=7&force=true`,
		"key resolve k --retry --namespace a:b":                   `POST /v1/keys/k/resolve?namespace=a%3Ab {"retry":true}`,
		"key resolve k --status 200 --namespace a":                `POST /v1/keys/k/resolve?namespace=a {"response":{"status":200}}`,
		"key get k --local --namespace a":                         `GET /v1/keys/k?consistency=local&namespace=a`,
		"key list --namespace a":                                  `GET /v1/keys?limit=100&namespace=a`,
		"key forget k --fence 7 --namespace a":                    `DELETE /v1/keys/k?fence=7&namespace=a`,
		"key forget k --namespace=":                               `DELETE /v1/keys/k?namespace=`,
		"node add n4 127.0.0.1:7004":                              `POST /v1/cluster/nodes {"id":"n4","raft_addr":"127.0.0.1:7004","voter":true}`,
		"node add n4 127.0.0.1:7004 --nonvoter":                   `POST /v1/cluster/nodes {"id":"n4","raft_addr":"127.0.0.1:7004","voter":false}`,
		"node remove n4":                                          `DELETE /v1/cluster/nodes/n4`,
		"node transfer":                                           `POST /v1/cluster/transfer {}`,
		"node transfer n2":                                        `POST /v1/cluster/transfer {"to":"n2"}`,
		"node bootstrap":                                          `POST /v1/cluster/bootstrap`,
		"token create shop":                                       `POST /v1/tokens {"name":"shop","role":"client"}`,
		"token create a --role monitor --namespace= --expires 1h": `POST /v1/tokens {"expires":"1h","name":"a","namespace":"","role":"monitor"}`,
		"token rotate shop":                                       `POST /v1/tokens/shop/rotate {"overlap":"24h"}`,
		"token revoke shop":                                       `DELETE /v1/tokens/shop`,
		"node list":                                               `GET /v1/cluster`,
		"status --wait 1m":                                        `GET /v1/cluster`,
		"status --json":                                           `GET /v1/cluster`,
		"key complete k --fence 7 --status 200 --header Content-Type:text/plain --header Link:a --header Link:b --body hello": `POST /v1/keys/k/complete {"fence":7,"response":{"body":"hello","headers":{"Content-Type":["text/plain"],"Link":["a","b"]},"status":200}}`,
		"key complete k --fence 7 --status 200 --body @-":                                                                     `POST /v1/keys/k/complete {"fence":7,"response":{"body_base64":"/w==","status":200}}`,
		"key complete k --fence 7 --status 200 --body @" + file:                                                               `POST /v1/keys/k/complete {"fence":7,"response":{"body":"from a file","status":200}}`,
		"key list --state claimed --prefix a --after b --limit 9":                                                             `GET /v1/keys?after=b&limit=9&prefix=a&state=claimed`,
	} {
		if _, err := s.onced(t, "\xff", strings.Fields(line)...); err != nil {
			t.Errorf("%s: %v", line, err)
		}
		if s.got != want {
			t.Errorf("%s:\n got %s\nwant %s", line, s.got, want)
		}
	}
}

// What nodes do not know of uses goes to stderr, because scripts read the table.
func TestTokenListSaysWhichUsesAreNotKnown(t *testing.T) {
	for response, want := range map[string]string{
		`{"tokens":[]}`: "A node is unreachable, so more recent uses may be missing.\n",
		`{"tokens":[],"uses_since":"2026-12-01T08:00:00.000Z"}`: "Uses before 2026-12-01T08:00:00.000Z are not known.\n",
	} {
		s := newStandIn(t, 200, response)
		var stdout, stderr bytes.Buffer
		if err := run(t.Context(), []string{"token", "list", "--addr", s.addr()}, nil, &stdout, &stderr); err != nil || stderr.String() != want || !strings.HasPrefix(stdout.String(), "TOKEN ") || s.got != "GET /v1/tokens" {
			t.Errorf("%s: error %v, stdout %q, stderr %q, sent %s", response, err, &stdout, &stderr, s.got)
		}
	}
}

func TestABodyThatIsNotTheJSONItShouldBeIsSentWithAWarning(t *testing.T) {
	s := newStandIn(t, 200, recordResponse)
	for body, want := range map[string]string{
		`{"id":7}`: "",
		`{"id":7`:  "Warning: the body is not JSON, though its Content-Type is application/json: unexpected end of JSON input.\n",
		"":         "Warning: the body is not JSON, though its Content-Type is application/json: unexpected end of JSON input.\n",
	} {
		var stderr bytes.Buffer
		args := []string{"key", "resolve", "k", "--status", "201", "--header", "content-type:application/json; charset=utf-8", "--body", body, "--addr", s.addr()}
		if err := run(t.Context(), args, nil, io.Discard, &stderr); err != nil || stderr.String() != want || !strings.Contains(s.got, `"status":201`) {
			t.Errorf("%q: error %v, stderr %q, sent %s", body, err, &stderr, s.got)
		}
		s.got = ""
	}
}

func TestWhatIsNotTextIsNotSentAsOtherText(t *testing.T) {
	s := newStandIn(t, 201, `{}`)
	for _, args := range [][]string{
		{"key", "claim", "k", "--fingerprint", "a\xff"},
		{"key", "claim", "k", "--attempt-id", "a\xff"},
		{"key", "complete", "k", "--fence", "1", "--status", "200", "--body", "\xff"},
	} {
		if _, err := s.onced(t, "", args...); err == nil || !strings.Contains(err.Error(), "UTF-8") || s.got != "" {
			t.Errorf("%q: error %v, sent %q", args, err, s.got)
		}
	}
}

func TestResponsesArePrintedIndented(t *testing.T) {
	s := newStandIn(t, 200, `{"state":"claimed","fence":7}`)
	out, err := s.onced(t, "", "key", "get", "k")
	if want := "{\n  \"state\": \"claimed\",\n  \"fence\": 7\n}\n"; err != nil || out != want {
		t.Errorf("got %q, %v", out, err)
	}
}

func TestTheClientCommandsDoNotTakeTheServersEnvironment(t *testing.T) {
	t.Setenv("ONCED_TTL", "1h")
	t.Setenv("ONCED_LEASE", "1m")
	s := newStandIn(t, 201, recordResponse)
	if _, err := s.onced(t, "", "key", "claim", "k"); err != nil || s.got != `POST /v1/keys/k/claim {"attempt_id":"RANDOM","on_lapse":"block"}` {
		t.Errorf("got %s, %v", s.got, err)
	}
}

func TestAProblemIsTheErrorInOneLine(t *testing.T) {
	for name, tc := range map[string]struct {
		status         int
		response, want string
	}{
		"problem":      {409, `{"type":"urn:onced:in-progress","title":"T","status":409,"detail":"D"}`, "in-progress: D (409)"},
		"no detail":    {503, `{"type":"urn:onced:unavailable","title":"T"}`, "unavailable: T (503)"},
		"two lines":    {400, `{"type":"urn:onced:bad-request","detail":"a\nb"}`, "bad-request: a; b (400)"},
		"no problem":   {502, `<html>`, "the node responded with 502 Bad Gateway"},
		"a redirect":   {302, ``, "the node responded with 302 Found"},
		"another JSON": {404, `[]`, "the node responded with 404 Not Found"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStandIn(t, tc.status, tc.response)
			out, err := s.onced(t, "", "key", "get", "k")
			if err == nil || console.OneLine(err) != tc.want || out != "" {
				t.Errorf("got %v, stdout %q, want %q", err, out, tc.want)
			}
		})
	}
}

func TestAKeyThatIsNotFoundMayBeInAnotherNamespace(t *testing.T) {
	s := newStandIn(t, 404, `{"type":"urn:onced:key-unknown","detail":"D"}`)
	for _, args := range []string{"key get k", "key resolve k --retry", "key forget k"} {
		if _, err := s.onced(t, "", strings.Fields(args)...); err == nil || !strings.HasPrefix(err.Error(), "key-unknown: D (404): keys created by a gateway are in other namespaces") {
			t.Errorf("%s: got %v", args, err)
		}
		if _, err := s.onced(t, "", strings.Fields(args+" --namespace a")...); err == nil || err.Error() != "key-unknown: D (404)" {
			t.Errorf("%s in a namespace: got %v", args, err)
		}
	}
	s = newStandIn(t, 200, `{"keys":[]}`)
	for args, hinted := range map[string]bool{"--prefix order": true, "--prefix order --namespace a": false} {
		var stderr bytes.Buffer
		err := run(t.Context(), append([]string{"key", "list", "--addr", s.addr()}, strings.Fields(args)...), nil, io.Discard, &stderr)
		if err != nil || strings.Contains(stderr.String(), "--namespace") != hinted {
			t.Errorf("key list %s: %v, stderr %q", args, err, &stderr)
		}
	}
}

func TestATokenThatIsRefusedIsSaidToBeWrong(t *testing.T) {
	s := newStandIn(t, 401, `{"type":"urn:onced:unauthenticated","detail":"send one"}`)
	t.Setenv("ONCED_TOKEN", "onced_wrong")
	file := writeFile(t, "onced_wrong")
	for from, args := range map[string][]string{"ONCED_TOKEN": nil, "--token-file " + file: {"--token-file", file}} {
		_, err := s.onced(t, "", append([]string{"key", "get", "k"}, args...)...)
		if err == nil || !strings.HasPrefix(err.Error(), "unauthenticated: the token of "+from+" is not valid") {
			t.Errorf("got %v, want it to name %s", err, from)
		}
	}
}

func TestTheFirstNodeThatCanBeReachedIsAsked(t *testing.T) {
	s := newStandIn(t, 200, recordResponse)
	if _, err := s.onced(t, "", "key", "get", "k", "--addr", loopback.Refusing(t)); err != nil || s.got != "GET /v1/keys/k" {
		t.Errorf("got %q, %v", s.got, err)
	}
}

func TestAResponseOfTheFirstNodeIsFinal(t *testing.T) {
	first, second := newStandIn(t, 503, `{}`), newStandIn(t, 200, `{}`)
	first.ready = true
	if _, err := first.onced(t, "", "key", "release", "k", "--fence", "1", "--addr", second.addr()); err != nil {
		t.Errorf("the other node was not asked first: %v", err)
	}
	if _, err := second.onced(t, "", "key", "release", "k", "--fence", "1", "--addr", first.addr()); err == nil {
		t.Error("a 503 went to the next node")
	}
}

func TestANodeThatIsNotReadyIsAskedLast(t *testing.T) {
	unready, ready := newStandIn(t, 503, `{}`), newStandIn(t, 200, `{}`)
	if _, err := ready.onced(t, "", "node", "transfer", "--addr", unready.addr()); err != nil || unready.got != "GET /readyz" {
		t.Errorf("the node that is not ready got %q: %v", unready.got, err)
	}
	if _, err := unready.onced(t, "", "node", "bootstrap", "--addr", loopback.Refusing(t)); !strings.HasPrefix(unready.got, "POST ") {
		t.Errorf("the only node that responds got %q: %v", unready.got, err)
	}
}

func TestANodeThatDoesNotRespondInTimeIsSaid(t *testing.T) {
	blocked := make(chan struct{})
	s := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-blocked }))
	defer s.Close()
	defer close(blocked)
	addr := s.Listener.Addr().String()
	err := run(t.Context(), []string{"status", "--timeout", "50ms", "--addr", addr}, nil, io.Discard, io.Discard)
	if err == nil || err.Error() != addr+" did not respond in time" {
		t.Errorf("got %v", err)
	}
}

// sealed returns content followed by its checksum, like a backup.
func sealed(content string) string {
	sum := sha256.Sum256([]byte(content))
	return content + string(sum[:])
}

func TestANodeIsAddedByAnother(t *testing.T) {
	added, old := newStandIn(t, 200, `{"node":"n1","nodes":[]}`), newStandIn(t, 200, `{"node":"n2","nodes":[],"raft_addr":""}`)
	if _, err := added.onced(t, "", "node", "add", "n1", "127.0.0.1:7001", "--addr", added.addr()+","+old.addr()); err != nil {
		t.Error(err)
	}
	if strings.HasPrefix(added.got, "POST") || !strings.HasPrefix(old.got, "POST /v1/cluster/nodes ") {
		t.Errorf("the new node got %s, and the old one %s", added.got, old.got)
	}
}

func TestABackupIsWrittenWholeOrNotAtAll(t *testing.T) {
	content := sealed(strings.Repeat("backup ", 20_000))
	for name, tc := range map[string]struct{ response, want string }{
		"whole":       {content, ""},
		"cut short":   {content[:len(content)-1], "checksum is wrong"},
		"damaged":     {"B" + content[1:], "checksum is wrong"},
		"empty":       {"", "checksum is wrong"},
		"nearly none": {"x", "checksum is wrong"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStandIn(t, 200, tc.response)
			dir := t.TempDir()
			path := filepath.Join(dir, "onced.backup")
			out, err := s.onced(t, "", "backup", path)
			files, _ := os.ReadDir(dir)
			if tc.want != "" {
				if err == nil || !strings.Contains(err.Error(), tc.want) || len(files) != 0 || out != "" {
					t.Errorf("got %v, stdout %q, files %v", err, out, files)
				}
				return
			}
			got, readErr := os.ReadFile(path)
			if err != nil || readErr != nil || string(got) != tc.response || len(files) != 1 {
				t.Errorf("got %v, %v, %d bytes, files %v", err, readErr, len(got), files)
			}
			if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
				t.Errorf("mode: %v, %v", info, err)
			}
		})
	}
}

func TestAFailedBackupLeavesTheFormerOne(t *testing.T) {
	path := filepath.Join(t.TempDir(), "onced.backup")
	if err := os.WriteFile(path, []byte("former"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := newStandIn(t, 200, "damaged")
	if _, err := s.onced(t, "", "backup", path, "--force"); err == nil {
		t.Error("a damaged backup was taken")
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != "former" {
		t.Errorf("got %q, %v", got, err)
	}
	s.response = sealed("newer")
	if _, err := s.onced(t, "", "backup", path, "--force"); err != nil {
		t.Error(err)
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != s.response {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestABackupReplacesNoLinkAndNoPipe(t *testing.T) {
	dir := t.TempDir()
	file, link, pipe := filepath.Join(dir, "file"), filepath.Join(dir, "link"), filepath.Join(dir, "pipe")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Symlink(file, link), syscall.Mkfifo(pipe, 0o600)); err != nil {
		t.Fatal(err)
	}
	s := newStandIn(t, 200, sealed("content"))
	reader, err := os.OpenFile(pipe, os.O_RDWR, 0) // does not wait for a writer
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	for _, path := range []string{link, pipe} {
		before, _ := os.Lstat(path)
		if _, err := s.onced(t, "", "backup", path, "--force"); err != nil {
			t.Error(err)
		}
		if after, err := os.Lstat(path); err != nil || after.Mode() != before.Mode() {
			t.Fatalf("%v is now %v, %v", before.Mode(), after, err)
		}
	}
	if got, err := os.ReadFile(file); err != nil || string(got) != s.response {
		t.Errorf("through the link: %q, %v", got, err)
	}
	got := make([]byte, len(s.response))
	if _, err := io.ReadFull(reader, got); err != nil || string(got) != s.response {
		t.Errorf("through the pipe: %q, %v", got, err)
	}
}

func TestABackupRemovesWhatKilledOnesLeft(t *testing.T) {
	const tempPrefix = ".onced-backup-"
	dir := t.TempDir()
	old := time.Now().Add(-2 * time.Hour)
	const killed, running, renamed = "1", "2", "3.keep"
	for _, name := range []string{killed, running, renamed, "other"} {
		path := filepath.Join(dir, tempPrefix+name)
		if name == "other" {
			path = filepath.Join(dir, name)
		}
		f, err := os.Create(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if name != running {
			err = errors.Join(err, os.Chtimes(path, old, old))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if _, err := newStandIn(t, 200, sealed("content")).onced(t, "", "backup", filepath.Join(dir, "saved")); err != nil {
		t.Fatal(err)
	}
	var left []string
	files, _ := os.ReadDir(dir)
	for _, f := range files {
		left = append(left, f.Name())
	}
	if want := []string{tempPrefix + running, tempPrefix + renamed, "other", "saved"}; !slices.Equal(left, want) {
		t.Errorf("there are %q, want %q", left, want)
	}
}

func TestABackupThatStopsComingIsGivenUp(t *testing.T) {
	blocked := make(chan struct{})
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "some")
		_ = http.NewResponseController(w).Flush()
		<-blocked
	}))
	defer s.Close()
	defer close(blocked)
	dir := t.TempDir()
	args := []string{"backup", filepath.Join(dir, "onced.backup"), "--timeout", "200ms", "--addr", s.Listener.Addr().String()}
	err := run(t.Context(), args, nil, io.Discard, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "in time") && !strings.Contains(err.Error(), "no data arrived for 200ms") {
		t.Errorf("got %v", err)
	}
	if files, _ := os.ReadDir(dir); len(files) != 0 {
		t.Errorf("it left %v", files)
	}
}

func TestABackupWithoutAQuorumPointsToTheDataDirectory(t *testing.T) {
	for kind, want := range map[string]bool{"unavailable": true, "overloaded": false} {
		_, err := newStandIn(t, 503, `{"type":"urn:onced:`+kind+`"}`).onced(t, "", "backup", "-")
		if err == nil || strings.Contains(err.Error(), "--data-dir") != want {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

func TestABackupMayGoToStandardOutput(t *testing.T) {
	s := newStandIn(t, 200, sealed("content"))
	if out, err := s.onced(t, "", "backup", "-"); err != nil || out != s.response {
		t.Errorf("got %q, %v", out, err)
	}
}

func TestABackupThatIsDiscardedIsNotReported(t *testing.T) {
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	s := newStandIn(t, 200, sealed("content"))
	var stderr strings.Builder
	err = run(t.Context(), []string{"backup", "-", "--addr", s.addr()}, nil, null, &stderr)
	if err != nil || s.got != "GET /v1/backup" || !strings.Contains(stderr.String(), "not reported as stored") {
		t.Errorf("error %v, stderr %q, last request %s", err, &stderr, s.got)
	}
}

func TestResolveMentionsTheLedgerOnlyForAKeyWithOutcomeChecks(t *testing.T) {
	for record, want := range map[string]bool{`{"state":"unknown"}`: false, `{"state":"unknown","outcome_check":true}`: true} {
		s := newStandIn(t, 200, record)
		_, said, err := operate(t, nil, "key", "resolve", "k", "--status", "201", "--namespace", "pay/default", "--addr", s.addr())
		if err != nil || strings.Contains(said, "ledger") != want {
			t.Errorf("%s: it says %q (%v)", record, said, err)
		}
	}
}
