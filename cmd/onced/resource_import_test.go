package main

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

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

func TestAnExportKeepsTheEndsOfItsResources(t *testing.T) {
	from, to := newResourceRig(t), newResourceRig(t)
	from.fails("import - --key-prefix a: --expires-in 0s", "--expires-in")
	from.succeeds("import - --key-prefix a: --expires-in 2d", "1 created")
	from.succeeds("create lasting --data 1", "")
	export := to.importOf(from.succeeds("list --all-namespaces", ""))
	to.fails(export, "--format export")
	to.succeeds(export+" --format export", "2 created")
	var hours []time.Duration
	for line := range strings.Lines(to.succeeds("list", "")) {
		var resource struct {
			Data      json.RawMessage
			ExpiresAt time.Time `json:"expires_at"`
		}
		if err := json.Unmarshal([]byte(line), &resource); err != nil {
			t.Fatal(err)
		}
		hours = append(hours, max(0, time.Until(resource.ExpiresAt)).Round(time.Hour)/time.Hour)
	}
	if slices.Sort(hours); !slices.Equal(hours, []time.Duration{0, 48}) {
		t.Errorf("the resources end in %d hours, want one without an end, and 48", hours)
	}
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
