package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/onced/onced/internal/tests/released"
)

// testReleased: some instances of a service have the client of the last release, and others the
// current one. Each gets the results of the other.
func testReleased(t *testing.T, c *cluster, languages []language) {
	released.Need(t)
	release := released.Last()
	src, err := release.Sources()
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range languages {
		before := l
		switch l.name {
		case "do":
			program, err := filepath.Abs("testdata/released.go")
			if err != nil {
				t.Fatal(err)
			}
			if program, err = release.Build(program); err != nil {
				t.Fatal(err)
			}
			before.command = []string{program}
		case "node":
			before.dir = t.TempDir()
			if err := compileNode(src+"/clients", before.dir); err != nil {
				t.Fatal(err)
			}
		case "python":
			before.env = []string{"PYTHONPATH=" + src + "/clients/python"}
			before.command = []string{"python3", src + "/clients/testdata/worker.py"}
		}
		workers := []*worker{before.start(t, c, nil), l.start(t, c, nil)}
		for i, first := range workers {
			key, other := fmt.Sprintf("%s/released-%.7s-%d", l.name, release.Commit, i), workers[1-i]
			first.once(key, options{"fingerprint": "a"}, value).wants("began 1", "returned "+encode(value["value"]))
			other.once(key, options{"fingerprint": "a"}, none).wants("returned " + encode(value["value"]))
			other.once(key, options{"fingerprint": "b"}, none).wants("threw KeyReused key-reused")
		}
	}
}

// compileNode puts an earlier client for Node, and its worker, into dir. It uses the compiler of the
// current client.
func compileNode(clients, dir string) error {
	installed := dir + "/node_modules/onced"
	if _, err := execute(".", nil, "node/node_modules/.bin/tsc", "--project", clients+"/node", "--noCheck", "--declaration", "false", "--typeRoots", "node/node_modules/@types", "--outDir", installed+"/dist"); err != nil {
		return err
	}
	for from, to := range map[string]string{"/node/package.json": installed + "/package.json", "/testdata/worker.mjs": dir + "/worker.mjs"} {
		text, err := os.ReadFile(clients + from)
		if err != nil {
			return err
		}
		if err := os.WriteFile(to, text, 0o600); err != nil {
			return err
		}
	}
	return nil
}
