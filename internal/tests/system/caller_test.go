package system

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	onced "github.com/onced/onced/client"
)

// TestAfterARestoreNothingIsTakenForNeverRun asks the commands and the Go middleware.
func TestAfterARestoreNothingIsTakenForNeverRun(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 1)
	addr, backup := c.nodes[0].HTTP, filepath.Join(t.TempDir(), "backup")
	command := func(args ...string) (output string, err error) {
		out, said, err := operate(t, nil, args...)
		return out + said, err
	}
	if out, _ := command("key", "find", "k", "--addr", addr); !strings.Contains(out, "may still have run") || strings.Contains(out, "restored") {
		t.Errorf("before the restore, key find says %s", out)
	}
	if out, err := command("backup", "--addr", addr, backup); err != nil {
		t.Fatal(out)
	}
	c.terminate(0)
	if err := os.RemoveAll(c.nodes[0].Dir); err != nil {
		t.Fatal(err)
	}
	if out, err := command("restore", backup, "--data-dir", c.nodes[0].Dir, "--node-id", "n1"); err != nil {
		t.Fatal(out)
	}
	c.start(0)
	c.awaitReady()

	if out, _ := command("key", "find", "k", "--addr", addr); !strings.Contains(out, "restored from a backup") || strings.Contains(out, "never used") {
		t.Errorf("key find says %s", out)
	}
	out, err := command("key", "cancel", "k", "--namespace", "default", "--addr", addr)
	_, fence, _ := strings.Cut(out, "cancel again with the fence ")
	if err == nil || fence == "" {
		t.Fatalf("key cancel says %s", out)
	}
	if out, err := command("key", "cancel", "k", "--namespace", "default", "--addr", addr, "--fence", strings.Fields(fence)[0]); err != nil {
		t.Errorf("key cancel with the fence says %s", out)
	}

	client, err := onced.New(onced.Config{Nodes: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	for want, settled := range map[string]struct {
		response *onced.Response
		err      error
	}{
		`"state":"cancelled"`:       {nil, onced.ErrNothingDone},
		`"original_status":201`:     {&onced.Response{Status: http.StatusCreated}, nil},
		"urn:onced:outcome-unknown": {nil, errors.New("the processor is down")},
	} {
		handler := onced.CancelHandler(client, onced.MiddlewareConfig{Namespace: onced.AuthorizationNamespace, Route: "charges", Settle: func(context.Context, onced.Claim) (*onced.Response, error) {
			return settled.response, settled.err
		}})
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/.well-known/onced/cancel", strings.NewReader(`{"path":"/charges"}`))
		r.Header = http.Header{"Idempotency-Key": {"k"}, "Authorization": {"Bearer " + want}}
		if handler.ServeHTTP(w, r); !strings.Contains(w.Body.String(), want) {
			t.Errorf("the middleware responds with %s, want %s", w.Body, want)
		}
	}
}
