package system

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/onced/onced/api"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/needs"
)

// block makes a key blocked, for a request to path.
func (c *processes) block(key, path string, headers ...string) {
	c.t.Helper()
	grant := c.call(0, "POST", "/v1/keys/"+key+"/claim", `{"on_lapse":"block"}`, append(headers, "Onced-Path", path)...)
	fence := regexp.MustCompile(`"fence":\d+`).FindString(grant.body)
	if a := c.call(0, "POST", "/v1/keys/"+key+"/fail", "{"+fence+"}", headers...); a.status != http.StatusOK {
		c.t.Fatalf("claimed as %+v, and failed as %+v", grant, a)
	}
	// The next key must be younger, and times are in milliseconds.
	began := c.call(0, "GET", "/v1/cluster", "").body
	now := regexp.MustCompile(`"cluster_time":"[^"]*"`).FindString(began)
	eventually.True(c.t, "the next millisecond", func() bool { return !strings.Contains(c.call(0, "GET", "/v1/cluster", "").body, now) })
}

func TestManyKeysAreSettledOldestFirst(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 1)
	other := []string{"Authorization", "Bearer " + strings.TrimSpace(c.must("token", "create", "other", "--namespace", "shop/x"))}
	for _, key := range []string{"z", "b", "y", "a"} {
		c.block(key, "/charges")
	}
	c.block("a", "/charges", other...)
	keysOf := func(out string) (keys string) {
		for _, m := range regexp.MustCompile(`  (\w) --namespace`).FindAllStringSubmatch(out, -1) {
			keys += m[1]
		}
		return keys
	}
	if out := c.must("key", "list", "--blocked", "--limit", "2"); !strings.Contains(out, "Showing 2 of 5 blocked keys") {
		t.Errorf("the list is\n%s", out)
	}
	operation := fsm.Key{Namespace: "default", Key: "a"}.Operation()
	for _, step := range []struct{ args, stdin, keys, said string }{
		{"--older-than 0s --retry", "", "zbyaa", "Nothing was changed"},
		{"--older-than 1h --retry --yes", "", "", "No blocked keys match"},
		{"--older-than 0s --retry --yes --route /refunds", "", "", "No blocked keys match"},
		{"--older-than 0s --retry --yes --only -", "", "", "No blocked keys match"},
		{"--older-than 0s --retry --yes --only -", "z\na\n", "", "a matches 2 keys"},
		{"--older-than 0s --yes", "", "", "pass --status, or --retry"},
		{"--retry --yes", "", "", "--older-than"},
		{"--older-than 0s --retry --yes --limit 2", "", "zb", "2 of 2 keys were resolved"},
		{"--older-than 0s --status 201 --yes --only -", operation + "\r\nz\n" + operation[:8], "a", "z matches no blocked key"},
		{"--older-than 0s --retry --yes --service shop", "", "a", "--namespace=shop/x"},
		{"--older-than 0s --retry", "", "y", "(1)"},
	} {
		out, said, err := operate(t, strings.NewReader(step.stdin), strings.Fields("key resolve-many --addr "+c.nodes[0].HTTP+" "+step.args)...)
		if keysOf(out) != step.keys || !strings.Contains(fmt.Sprint(out, said, err), step.said) {
			t.Fatalf("%s: error %v, stderr %q, stdout\n%s", step.args, err, said, out)
		}
	}
	for key, want := range map[string]int{"z": http.StatusCreated, "a": http.StatusOK, "y": http.StatusConflict} {
		if a := c.call(0, "POST", "/v1/keys/"+key+"/claim", ""); a.status != want {
			t.Errorf("a retry of %s gets %+v, want %d", key, a, want)
		}
	}
}

// TestAnUnsetVariableDestroysNothing leaves out the value of each argument that selects what is changed,
// in the commands and in their API calls.
func TestAnUnsetVariableDestroysNothing(t *testing.T) {
	t.Parallel()
	c, dir := startProcesses(t, 1), t.TempDir()
	c.block("blocked", "/charges")
	c.mustCreate(0, "done", `1`)
	c.must("key", "claim", "running", "--lease", "1h")
	c.must("token", "create", "shop", "--namespace", "shop")
	state := func() string { return c.call(0, "GET", "/v1/keys", "").body + c.call(0, "GET", "/v1/tokens", "").body }
	before := state()
	const many = "key resolve-many --retry --yes "
	for _, line := range []string{
		many + "--older-than 0s --only $X", many + "--older-than 0s --only=", many + "--older-than 0s --route $X", many + "--older-than 0s --service $X",
		many + "--older-than 0s --limit $X", many + "--older-than $X", "key resolve-many --retry --older-than 0s --yes=",
		"key resolve $X --retry", "key resolve blocked --retry --namespace $X", "key resolve blocked --retry --fence $X", "key resolve blocked --retry=",
		"key resolve blocked --status $X", "key resolve blocked --status 200 --body @",
		"key forget $X", "key forget done --namespace $X", "key forget done --fence $X", "key forget running --force=",
		"key erase $X", "key erase done --namespace $X", "key erase done --fence $X",
		"key cancel $X --namespace default", "key cancel new --namespace $X", "key release running --fence $X", "key fail running --fence $X",
		"node remove $X", "token revoke $X", "token rotate $X", "token rotate shop --overlap $X",
		"token create all --role gateway --service $X", "token create all --namespace $X", "token create all --namespace all --expires $X", "token create all --namespace all --role $X",
		"backup $X --force", "backup DIR/backup --force --data-dir $X",
	} {
		args := strings.Fields(line + " --addr " + c.nodes[0].HTTP)
		for i := range args {
			args[i] = strings.NewReplacer("$X", "", "DIR", dir).Replace(args[i])
		}
		if _, _, err := operate(t, nil, args...); err == nil || state() != before {
			t.Fatalf("%s: error %v, and the cluster has\n%s", line, err, state())
		}
	}
	for _, args := range [][]string{{"restore", dir, "--data-dir", ""}, {"restore", dir, "--node-id", ""}, {"cert", "init", ""}, {"cert", "rotate", ""}} {
		if _, _, err := operate(t, nil, args...); err == nil || !strings.Contains(err.Error(), "is empty, so nothing was done") {
			t.Errorf("%q: %v", args, err)
		}
	}
	for _, call := range []string{
		"DELETE /v1/keys ", "DELETE /v1/keys/ ", "DELETE /v1/keys/done?namespace= ", "DELETE /v1/keys/done?namespace ", "DELETE /v1/keys/done?fence= ",
		"DELETE /v1/keys/done?fence=0 ", "DELETE /v1/keys/done?fence=1;force=true ", "DELETE /v1/keys/done?namespace=%zz ", "DELETE /v1/keys/running?force= ",
		"DELETE /v1/keys/done?namespace=default&namespace=other ",
		"POST /v1/keys//erase {}", "POST /v1/keys/done/erase?namespace= {}", `POST /v1/keys/done/erase {"fence":""}`, `POST /v1/keys/done/erase {"fence":0}`,
		`POST /v1/keys/done/erase {"fence":null}`, `POST /v1/keys/done/erase {"namespace":"other"}`,
		"POST /v1/keys/blocked/resolve {}", `POST /v1/keys/blocked/resolve {"retry":""}`, `POST /v1/keys/blocked/resolve {"response":{}}`,
		`POST /v1/keys/blocked/resolve?namespace= {"retry":true}`, `POST /v1/keys/blocked/resolve {"retry":true,"fence":null}`,
		"POST /v1/keys/new/cancel?namespace= {}", "POST /v1/keys/running/release {}",
		"DELETE /v1/tokens ", "DELETE /v1/tokens/ ", "DELETE /v1/cluster/nodes ", "DELETE /v1/cluster/nodes/ ",
	} {
		part := strings.Split(call, " ") // method, path and body
		if a := c.call(0, part[0], part[1], part[2], "Content-Type", "application/json"); a.status/100 != 4 || state() != before {
			t.Errorf("%s: %+v", call, a)
			before = state()
		}
	}
}

func TestTheTextOfUsersStaysTextInATerminal(t *testing.T) {
	t.Parallel()
	const text = "/a\tb\u009b1m\u202ec\U000e0001'\\"
	c := startProcesses(t, 1)
	token := strings.TrimSpace(c.must("token", "create", "odd", "--namespace", "\x1b[2J\n"+text))
	c.block("k", text, "Authorization", "Bearer "+token)
	c.call(0, "POST", "/v1/cluster/gateways", `{"name":"a\u001b[2J\tb","settings_digest":"\u009b"}`, "Content-Type", "application/json")
	table, found := c.must("key", "list", "--blocked"), c.must("key", "find", "k")
	for _, out := range []string{table, found, c.must("token", "list"), c.must("status")} {
		if !strings.Contains(out, `\`) || !utf8.ValidString(out) || strings.ContainsFunc(out, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
			t.Errorf("it prints %+q", out)
		}
	}
	var page struct{ Keys []api.Record }
	if err := json.Unmarshal([]byte(found), &page); err != nil || len(page.Keys) != 1 || page.Keys[0].Path != text {
		t.Errorf("the JSON means %+v (%v)", page, err)
	}
	pasted, err := exec.Command(needs.Program(t, "bash", "bash"), "-c", "printf %s "+strings.Split(table, "\n")[2]).Output()
	if want := "k--namespace=\x1b[2J\n" + text; err != nil || string(pasted) != want {
		t.Errorf("the arguments mean %+q (%v), want %+q", pasted, err, want)
	}
}
