package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/alecthomas/kong"
)

// newForeignServer starts a server that is no node, and gives the same response to everything. It counts the requests.
func newForeignServer(t *testing.T, status int, contentType, body string) (addr string, requests *atomic.Int32) {
	requests = new(atomic.Int32)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Content-Type", contentType)
		w.WriteHeader(status)
		io.WriteString(w, body)
	}))
	t.Cleanup(s.Close)
	return s.Listener.Addr().String(), requests
}

var foreignBodies = map[string]struct{ contentType, body string }{
	"a web page":      {"text/html", "<!doctype html><p>Back soon."},
	"nothing":         {"text/plain", ""},
	"an empty object": {"application/json", "{}"},
	"an array":        {"application/json", "[]"},
	"a health report": {"application/json", `{"status":"ok"}`},
}

// callsOfCommands has the arguments of every command that needs a node, once for each of its ways to a node.
var callsOfCommands = map[string][]string{
	"status": {"", "--json", "--wait 200ms"}, "ready": {""}, "backup": {"-", "FILE"},
	"key claim": {"k"}, "key renew": {"k --fence 1"}, "key complete": {"k --fence 1 --status 200"}, "key release": {"k --fence 1"},
	"key fail": {"k --fence 1"}, "key cancel": {"k --namespace a"}, "key ask": {"k", "k --wait 0s"}, "key resolve": {"k --retry", "k --status 200"},
	"key resolve-many": {"--retry --older-than 0s --yes"}, "key get": {"k"}, "key find": {"k"}, "key list": {"", "--blocked"},
	"key forget": {"k"}, "key erase": {"k"},
	"node list": {""}, "node add": {"n4 127.0.0.1:7004"}, "node remove": {"n4"}, "node transfer": {""},
	"node bootstrap":  {"", "--until 2001-01-01T00:00:00Z"},
	"resource create": {"k --data 1"}, "resource get": {"x"}, "resource find": {"email a"}, "resource list": {""},
	"resource delete": {"x"}, "resource import": {"-"},
	"token create": {"shop"}, "token rotate": {"shop"}, "token revoke": {"shop"}, "token list": {""},
	"unique add": {"email", "email --no-wait"}, "unique remove": {"email", "email --no-wait"}, "unique duplicates": {"email"},
}

func TestNoCommandSucceedsUnlessANodeHasResponded(t *testing.T) {
	// These two work on the cluster file, also while all nodes are down, and then say that they could not ask them.
	onAFile := []string{"cert status", "cert rotate"}
	for _, command := range kong.Must(&cli{}, valueMappers()...).Model.Leaves(true) {
		hasAddr := slices.ContainsFunc(command.Flags, func(f *kong.Flag) bool { return f.Name == "addr" })
		if hasAddr && callsOfCommands[command.Path()] == nil && !slices.Contains(onAFile, command.Path()) {
			t.Errorf("add %q to callsOfCommands", command.Path())
		}
	}
	for name, foreign := range foreignBodies {
		addr, requests := newForeignServer(t, http.StatusOK, foreign.contentType, foreign.body)
		for command, calls := range callsOfCommands {
			for _, call := range calls {
				args := strings.Fields(command + " " + call + " --addr " + addr)
				if i := slices.Index(args, "FILE"); i >= 0 {
					args[i] = filepath.Join(t.TempDir(), "backup")
				}
				before := requests.Load()
				_, _, err := operate(t, strings.NewReader(`{"n":1}`), args...)
				switch {
				case err == nil:
					t.Errorf("%s %s takes %s for a success", command, call, name)
				case strings.Contains(call, "--wait 200ms"): // on a slow machine, the time can end before the first response
				case requests.Load() == before, !strings.Contains(err.Error(), "not from a node") && !strings.Contains(err.Error(), "checksum is wrong"):
					t.Errorf("%s %s fails at %s for another reason: %v", command, call, name, err)
				}
			}
		}
	}
}

func TestAnEmptySuccessGrantsNoClaim(t *testing.T) {
	addr, _ := newForeignServer(t, http.StatusNoContent, "", "")
	if _, _, err := operate(t, nil, "key", "claim", "k", "--addr", addr); err == nil {
		t.Error("a script would now do the work")
	}
}

func TestAnAddressThatIsNoNodeHidesNoNode(t *testing.T) {
	var foreign []string
	for _, f := range foreignBodies {
		addr, _ := newForeignServer(t, http.StatusOK, f.contentType, f.body)
		foreign = append(foreign, addr)
	}
	for _, status := range []int{http.StatusNoContent, http.StatusFound, http.StatusUnauthorized, http.StatusNotFound, http.StatusBadGateway} {
		addr, _ := newForeignServer(t, status, "text/html", "")
		foreign = append(foreign, addr)
	}
	node := newResourceRig(t).addr
	unready := newStandIn(t, http.StatusServiceUnavailable, `{"type":"urn:onced:unavailable"}`)
	for _, addr := range append(foreign, "https://"+foreign[0]) {
		for _, line := range []string{"ready", "status", "key list", "resource list", "backup -", "resource import - --key-prefix a:"} {
			if _, _, err := operate(t, strings.NewReader(`{"n":1}`), strings.Fields(line+" --addr "+addr+","+node)...); err != nil {
				t.Errorf("%s, behind %s: %v", line, addr, err)
			}
		}
		unready.got = ""
		if _, _, err := operate(t, nil, "node", "bootstrap", "--addr", addr+","+unready.addr()); unready.got != "POST /v1/cluster/bootstrap" {
			t.Errorf("behind %s, the node that is not ready got %q: %v", addr, unready.got, err)
		}
	}
}
