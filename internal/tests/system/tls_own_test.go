package system

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

func TestANodeServesItsOwnCertificateThoughTheFileWasSpoilt(t *testing.T) {
	if testing.Short() {
		t.Skip("a node reads its files again only every ten seconds")
	}
	t.Parallel()
	server := httptest.NewTLSServer(nil)
	server.Close()
	own := server.TLS.Certificates[0]
	key, err := x509.MarshalPKCS8PrivateKey(own.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write := func(name string, content []byte) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	file := filepath.Join(dir, "onced.pem")
	mustRun(t, "cert", "init", file)
	c := newProcesses(t, 1, "--tls", file,
		"--http-cert", write("http.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: own.Certificate[0]})),
		"--http-key", write("http.key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
	c.speakTLS(file)
	c.start(0)
	c.awaitReady()
	shown := func() {
		t.Helper()
		conn, err := tls.Dial("tcp", c.nodes[0].HTTP, &tls.Config{InsecureSkipVerify: true, ServerName: "example.com"})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if !bytes.Equal(conn.ConnectionState().PeerCertificates[0].Raw, own.Certificate[0]) {
			t.Error("clients are shown another certificate")
		}
	}
	shown()
	write("http.pem", []byte("rubbish"))
	failed := regexp.MustCompile(`(?m)^onced_reload_failed\{.*\} 1$`)
	eventually.True(t, "the node to say that it cannot use the file", func() bool {
		_, metrics, err := c.get(0, "/metrics")
		return err == nil && failed.Match(metrics)
	})
	shown()
}
