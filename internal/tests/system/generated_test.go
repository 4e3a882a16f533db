package system

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

// oapi-codegen turns the document that a node serves into a client, and the program in
// testdata/generated calls a cluster with it.
func TestAGeneratedClientWorks(t *testing.T) {
	if testing.Short() {
		t.Skip("needs oapi-codegen")
	}
	generator := os.Getenv("OAPI_CODEGEN")
	if generator == "" {
		needs.Unmet(t, "this test needs the path of oapi-codegen in OAPI_CODEGEN: scripts/test system installs it under .tools")
	}
	t.Parallel()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/generated")); err != nil {
		t.Fatal(err)
	}
	run := func(program string, args ...string) {
		t.Helper()
		command := exec.CommandContext(t.Context(), program, args...)
		command.Dir = dir
		if out, err := command.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
	}

	c := startProcesses(t, 3, "--unique", "email")
	onced, caller, urls := built(t, binary), filepath.Join(dir, "caller"), c.nodes.URLs()
	run(generator, "-generate", "types,client", "-package", "main", "-o", "client.go", urls[0]+"/openapi.yaml")
	run("go", "build", "-o", caller, ".")
	run(caller, append([]string{"new"}, urls...)...)

	run(onced, "backup", "--addr", c.nodes[0].HTTP, "backup")
	for i, node := range c.nodes {
		c.kill(i)
		node.Dir += "-restored"
		run(onced, "restore", "--node-id", node.ID, "--data-dir", node.Dir, "backup")
	}
	for i := range c.nodes {
		c.start(i)
	}
	c.awaitReady()
	run(caller, append([]string{"restored"}, urls...)...)
}
