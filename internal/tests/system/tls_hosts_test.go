//go:build linux

package system

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/tests/eventually"
)

func TestThreeHostsSpeakTLS(t *testing.T) {
	t.Parallel()
	h := newHosts(t, 3)
	for i := range h.nodes {
		h.install(i)
	}
	h.paste(0, "onced cert init")
	h.paste(0, "scp")
	h.start(0)
	h.awaitExit(0)
	if said := h.nodes[0].Log.String(); h.nodes[0].Cmd.ProcessState.ExitCode() != exitSettings || !strings.Contains(said, "chown onced: /etc/onced.pem") {
		t.Errorf("with a file that is root's it exited with %d, and said %s", h.nodes[0].Cmd.ProcessState.ExitCode(), said)
	}
	network, err := h.net.Clients.Capture()
	if err != nil {
		t.Fatal(err)
	}
	h.speakTLS(h.path(0, "/etc/onced.pem"))
	for i := range h.nodes {
		h.paste(i, "chown onced: /etc/onced.pem")
	}
	h.paste(0, allNodes+"onced node bootstrap")
	first := h.mustCreate(0, "key-in-sight", `"data-in-sight"`)
	for i := range h.nodes {
		if again := h.mustCreate(i, "key-in-sight", `"data-in-sight"`); !again.replayed || again.body != first.body {
			t.Errorf("%s responds to the retry with %+v", h.nodes[i].ID, again)
		}
	}
	if status, body := h.ask(1, "http", "/v1/keys/plain-in-sight"); status != 400 || !strings.Contains(body, "this port speaks TLS: use https://") {
		t.Errorf("over http: %d %s", status, body)
	}
	if status, body := h.ask(1, "https", "/v1/keys"); status != 401 || !strings.Contains(body, "unauthenticated") {
		t.Errorf("without a credential: %d %s", status, body)
	}
	frames := network.Stop()
	for what, want := range map[string]bool{"plain-in-sight": true, "key-in-sight": false, "data-in-sight": false, "onced_operator_": false} {
		if got := bytes.Contains(frames, []byte(what)); got != want {
			t.Errorf("%s is in sight: %v", what, got)
		}
	}
	h.refusesAnotherFile(2)
	h.agree()
}

// refusesAnotherFile starts node i with the file of another cluster, which must fail, and then with
// its own again.
func (h *hosts) refusesAnotherFile(i int) {
	t := h.t
	t.Helper()
	if status := h.terminate(i); status != 0 {
		t.Errorf("it exited with %d", status)
	}
	other := filepath.Join(t.TempDir(), "other.pem")
	mustRun(t, "cert", "init", other)
	copyFile(t, other, h.path(i, "/etc/onced.pem"))
	h.start(i)
	own, err := cert.Read(h.path(0, "/etc/onced.pem"))
	if err != nil {
		t.Fatal(err)
	}
	foreign, err := cert.Read(other)
	if err != nil {
		t.Fatal(err)
	}
	names := func(text string) bool {
		return strings.Contains(text, "different cluster files") && strings.Contains(text, own.Digest()) && strings.Contains(text, foreign.Digest()) && strings.Contains(text, h.nodes[i].ID)
	}
	eventually.True(t, "the node to say which files differ", func() bool {
		status, body := h.ask(i, "https", "/readyz")
		return status == 503 && names(body) && names(h.nodes[i].Log.String())
	})
	eventually.True(t, "another node to say so", func() bool {
		return names(h.nodes[0].Log.String()) || names(h.nodes[1].Log.String())
	})
	if status := h.terminate(i); status != 0 {
		t.Errorf("it exited with %d", status)
	}
	copyFile(t, h.path(0, "/etc/onced.pem"), h.path(i, "/etc/onced.pem"))
	h.start(i)
	h.awaitReady()
}
