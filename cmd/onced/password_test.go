package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Each password is made of secret and 4711, so that a part of it is noticed too.
var addressesWithPassword = []string{
	"http://shop:secret@127.0.0.1:1", "shop:secret@127.0.0.1:1", ":secret@127.0.0.1", "ftp://shop:secret@127.0.0.1",
	"http://shop:secret/4711@127.0.0.1:1", "http://shop:4711#secret@127.0.0.1:1", "http://shop:secret,4711@127.0.0.1:1",
	"shop:secret=4711@127.0.0.1:1", "http://shop:secret 4711@127.0.0.1:1", "http://shop:$SECRET_4711@127.0.0.1:1", "http://shop:%secret@127.0.0.1:1",
}

func wantRefusedWithoutPassword(t *testing.T, args ...string) {
	t.Helper()
	stdout, stderr, err := operate(t, strings.NewReader("{}\n"), args...)
	said := strings.ToLower(fmt.Sprint(stdout, stderr, err))
	if err == nil || strings.Contains(said, "secret") || strings.Contains(said, "4711") {
		t.Errorf("%q: %s", args, said)
	}
}

// onced config runs the checks of serve and gateway, and starts nothing.
func TestNoSettingShowsThePasswordOfAnAddress(t *testing.T) {
	t.Chdir(t.TempDir()) // the usual name of a temporary directory may contain 4711
	const shared = " upstream upstream-health metrics-addr nodes listen caller-url settle cors-origins"
	for command, names := range map[string]string{"gateway": shared, "print": "http-addr raft-addr raft-advertise join http-names" + shared} {
		for name := range strings.FieldsSeq(names) {
			wantRefusedWithoutPassword(t, "config", command, "--"+name+"="+addressesWithPassword[0])
		}
	}
	for _, addr := range addressesWithPassword {
		wantRefusedWithoutPassword(t, "config", "gateway", "--nodes="+addr)
		wantRefusedWithoutPassword(t, "config", "print", "--peers="+addr)
		wantRefusedWithoutPassword(t, "config", "print", "--peers=n1="+addr)
		for _, text := range []string{"routes: [{path: /a, caller-url: %q}]", "routes: [{path: %q}]"} {
			if err := os.WriteFile("onced.yaml", fmt.Appendf(nil, text, addr), 0o600); err != nil {
				t.Fatal(err)
			}
			wantRefusedWithoutPassword(t, "config", "check", "onced.yaml")
		}
		t.Setenv("ONCED_UPSTREAM", addr)
		wantRefusedWithoutPassword(t, "config", "print")
		os.Unsetenv("ONCED_UPSTREAM")
	}
	for name := range strings.FieldsSeq("caller-url upstream http-addr join cors-origins") {
		wantRefusedWithoutPassword(t, "config", "print", "--"+name+"=//shop:secret@127.0.0.1")
	}
	wantRefusedWithoutPassword(t, "config", "print", "--upstream=http://shop:4711?secret@127.0.0.1")
}

func TestNoCommandShowsThePasswordOfAnAddress(t *testing.T) {
	t.Chdir(t.TempDir())
	if _, _, err := operate(t, nil, "cert", "init", "cluster.pem"); err != nil {
		t.Fatal(err)
	}
	for _, addr := range addressesWithPassword {
		for _, command := range []string{"status", "status --wait 1ms", "key get k", "node remove n1", "resource import -", "token list", "backup -", "cert retire cluster.pem"} {
			wantRefusedWithoutPassword(t, append(strings.Fields(command), "--addr", addr)...)
		}
		wantRefusedWithoutPassword(t, "status", addr)
		wantRefusedWithoutPassword(t, "settle", "check", addr, "--path", "no-path")
		wantRefusedWithoutPassword(t, "settle", "check", "http://127.0.0.1:1/outcome", "--path", addr)
		t.Setenv("ONCED_ADDR", addr)
		wantRefusedWithoutPassword(t, "ready")
		os.Unsetenv("ONCED_ADDR")
	}
}

func TestAnAtSignStaysAllowedWhereItWorks(t *testing.T) {
	file := filepath.Join(t.TempDir(), "onced.yaml")
	if err := os.WriteFile(file, []byte("upstream: http://shop:secret@127.0.0.1:1\nroutes: [{path: '/a:b/@me'}]"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := operate(t, nil, "config", "print", "--config", file, "--upstream", "http://127.0.0.1:1/@a,http://127.0.0.1:2/@a", "--caller-url", "https://127.0.0.1/users/@me?as=a@b"); err != nil {
		t.Errorf("in paths, and in a setting that is overridden: %v", err)
	}
	if _, _, err := operate(t, nil, "config", "print", "--peers", "n1=127.0.0.1:7001,n2=root@127.0.0.1:7002,n3=127.0.0.1:7003"); err != nil {
		t.Errorf("in peers, without a password: %v", err)
	}
	if _, _, err := operate(t, nil, "ready", "--addr", newStandIn(t, 200, "").addr()+",shop:secret@127.0.0.1:1"); err != nil {
		t.Errorf("after a node that is ready: %v", err)
	}

	passwords := make(chan string, 1)
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, password, _ := r.BasicAuth()
		select {
		case passwords <- password:
		default:
		}
		w.WriteHeader(http.StatusNotFound)
	}))
	defer service.Close()
	var out strings.Builder
	err := run(t.Context(), []string{"settle", "check", strings.Replace(service.URL, "//", "//shop:s3same@", 1) + "/outcome", "--path", "/charges"}, nil, &out, io.Discard)
	if len(passwords) == 0 || <-passwords != "s3same" || strings.Contains(fmt.Sprint(&out, err), "s3same") {
		t.Errorf("settle check must send the password, and not show it: %s%v", &out, err)
	}
}
