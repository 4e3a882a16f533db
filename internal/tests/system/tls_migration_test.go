package system

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The application has its token, and keeps one plaintext connection open. The test takes the restarts and the
// metrics from the manual's steps, in their order.
func TestTheMigrationToTLSFindsAClientThatKeepsItsPlainConnection(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/security.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Migration to TLS\n")
	section, _, _ = strings.Cut(section, "\n## ")
	_, afterTokens, _ := strings.Cut(section, "\n3. ")
	beforeCheck, _, _ := strings.Cut(afterTokens, "`onced_")
	checked := regexp.MustCompile(`(?m)^(` + strings.Join(regexp.MustCompile(`onced_\w+`).FindAllString(afterTokens, -1), "|") + `)(\{.*\})? [1-9].*`)

	file := filepath.Join(t.TempDir(), "onced.pem")
	mustRun(t, "cert", "init", file)
	c := newProcesses(t, 1, "--tls", file, "--tls-migration")
	c.speakTLS(file)
	c.start(0)
	c.awaitReady()
	token := strings.TrimSpace(c.must("token", "create", "shop", "--namespace", "default", "--tls", file))
	application := &processes{t: t, nodes: c.nodes, client: client, scheme: "http"}
	inPlainText := func() {
		if a := application.call(0, "GET", "/resources", "", "Authorization", "Bearer "+token); a.status != http.StatusOK {
			t.Fatalf("the application got %d %s", a.status, a.body)
		}
	}
	counted := func() string {
		status, metrics, err := c.get(0, "/metrics")
		if err != nil || status != http.StatusOK {
			t.Fatalf("the metrics: %d, %v", status, err)
		}
		return strings.Join(checked.FindAllString(string(metrics), -1), "\n")
	}

	inPlainText()
	if strings.Contains(beforeCheck, "rolling restart") {
		c.mustTerminate(0)
		c.start(0)
		c.awaitReady()
	}
	before := counted()
	inPlainText()
	if counted() == before {
		t.Error("no metric of the check shows the application's request")
	}
	if before != "" {
		t.Errorf("before that request, the metrics were not 0:\n%s", before)
	}
}
