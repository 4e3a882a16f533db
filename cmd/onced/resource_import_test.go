package main

import (
	"os"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/loopback"
)

// importOf returns the command that imports a file with this text, until the next call. Its path is relative,
// because commands are split at spaces, which a temporary directory may have.
func (r *resourceRig) importOf(text string) string {
	const path = "records"
	r.Chdir(r.TempDir())
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		r.Fatal(err)
	}
	return "import " + path
}

func TestAnExportGoesBackIntoItsNamespaces(t *testing.T) {
	from, to := newResourceRig(t), newResourceRig(t)
	from.succeeds(from.importOf(`{"email":"ann"}`)+" --key-prefix ann:", "Format: documents")
	from.succeeds(from.importOf(`{"email":"bob"}`)+" --key-prefix bob: --namespace a&b", "safe to run again until")
	unstated := to.importOf(from.succeeds("list --all-namespaces", ""))
	export := unstated + " --format export"
	to.fails(unstated, "--format export")
	to.fails(export+" --namespace shop", "leave out --namespace")
	to.fails(export+" --key-prefix é", "--key-prefix")
	to.fails(unstated+" --format bodies", "2 of 2 records")
	to.fails(unstated+".missing", "no such file")
	to.succeeds("list --all-namespaces", "no resources")
	to.succeeds(export, "makes copies")
	to.succeeds(export, "2 already imported")
	to.succeeds("find email ann", "")
	to.succeeds("find email bob --namespace a&b", "")
}

func TestManyRecordsInOneResourceGetANote(t *testing.T) {
	r := newResourceRig(t)
	r.succeeds(`create a --data {"id":"x","data":1}`, "resource import")
	r.succeeds(`create b --data [{},{}]`, "resource import")
	r.succeeds(`create c --data [1,2]`, "")
	r.fails(`create d --data {}{}`, "resource import")
	r.fails(r.importOf(`{"users":[{},{}]}`), "may wrap the records")
}

func TestTwoClustersInOneListAreNoticed(t *testing.T) {
	a, b := newResourceRig(t), newResourceRig(t)
	one := loopback.Refusing(t) + "," + a.addr + "," + a.listen(a.api.ServeHTTP)
	both := &resourceRig{T: t, addr: one + "," + b.addr}
	want := a.addr + " and " + b.addr + " belong to different clusters"
	if _, said, _ := operate(t, nil, "status", "--addr", one); strings.Contains(said, "clusters") {
		t.Errorf("one cluster gets %q", said)
	}
	if _, said, _ := operate(t, nil, "status", "--addr", both.addr); !strings.Contains(said, "Warning: "+want) {
		t.Errorf("two clusters get %q", said)
	}
	both.fails(both.importOf("{}"), want)
	a.succeeds("list", "no resources")
	b.succeeds("list", "no resources")
}
