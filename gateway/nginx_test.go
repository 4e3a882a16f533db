package gateway

import (
	"net"
	"net/http"
	"net/http/fcgi"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/needs"
)

// TestARequestThatCameWhilePHPWasDownRunsLater uses the settings of nginx that docs/gateway/responses.md shows. PHP-FPM speaks
// FastCGI, as the service here does.
func TestARequestThatCameWhilePHPWasDownRunsLater(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("this test needs nginx")
	}
	service := startLedger(t)
	socket := filepath.Join(t.TempDir(), "php")
	g := startTCPRig(t, func(c *Config) {
		service.settling(c)
		c.Upstreams = []*url.URL{startNginx(t, socket)}
	})
	g.gateways[0].settleTime = time.Millisecond // PHP is down, so there is nothing to wait for
	g.send(0, post("/charges", "k", "x")).wantsProblem(504, "outcome-unknown")

	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	php := http.NewServeMux()
	php.HandleFunc("/outcome", service.outcome)
	php.HandleFunc("/", service.work)
	served := make(chan error, 1)
	go func() { served <- fcgi.Serve(l, php) }()
	t.Cleanup(func() { l.Close(); <-served })
	eventually.True(t, "a retry to run", func() bool {
		return g.send(0, post("/charges", "k", "x", "Prefer", "wait=5")).status == http.StatusCreated
	})
	service.wantsRuns(1)
}

// startNginx starts nginx in front of the PHP-FPM at socket.
func startNginx(t *testing.T, socket string) *url.URL {
	t.Helper()
	program := needs.Program(t, "nginx", "nginx-light")
	if _, err := os.Stat("/etc/nginx/fastcgi_params"); err != nil {
		needs.Unmet(t, "this test needs an nginx whose files are in /etc/nginx: %v", err)
	}
	page, err := os.ReadFile("../docs/gateway/responses.md")
	if err != nil {
		t.Fatal(err)
	}
	shown := regexp.MustCompile("(?s)\n```nginx\n(.*?)```\n").FindStringSubmatch(string(page))
	if shown == nil {
		t.Fatal("docs/gateway/responses.md shows no settings of nginx")
	}
	user, addr, dir := "", loopback.FreeFor(t, 1)[0], t.TempDir()
	if os.Geteuid() == 0 {
		user = "user root; "
	}
	text := user + "pid nginx.pid; daemon off; events {} http { access_log off;\n" +
		"client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;\n" +
		strings.NewReplacer("127.0.0.1:9900", addr, "/run/php/php-fpm.sock", socket, "include ", "include /etc/nginx/").Replace(shown[1]) + "}\n"
	file := filepath.Join(dir, "nginx.conf")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	nginx := exec.Command(program, "-p", dir, "-e", "stderr", "-c", file)
	if err := nginx.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = nginx.Process.Signal(os.Interrupt) // its workers end with the master
		_ = nginx.Wait()
	})
	eventually.True(t, "nginx to listen", func() bool {
		conn, err := net.Dial("tcp", addr)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
	return &url.URL{Scheme: "http", Host: addr}
}
