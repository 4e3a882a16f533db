package fault

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/onced/onced/tools/chaos/node"
)

func TestOnlyAPanicWithoutPowerIsExcused(t *testing.T) {
	const serving, unreadable = "level=INFO msg=serving\n", "panic: read log entry 7: input/output error\n"
	for name, c := range map[string]struct{ before, withoutPower, after, want string }{
		"without power":     {serving, unreadable, serving, ""},
		"before the cut":    {serving + unreadable, "", "", unreadable},
		"after the restart": {serving, unreadable, "fatal error: fault\n", "fatal error: fault\n"},
		"a signal":          {serving, "", "SIGBUS: bus error\n", "SIGBUS: bus error\n"},
		"within a line":     {"level=INFO msg=stopping signal=SIGTERM\n", "", "", ""},
	} {
		n := &Node{Node: &node.Node{}, withoutPower: []logRange{{int64(len(c.before)), int64(len(c.before + c.withoutPower))}}}
		n.Log = filepath.Join(t.TempDir(), "log")
		if err := os.WriteFile(n.Log, []byte(c.before+c.withoutPower+c.after), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := n.Panic(); got != c.want || err != nil {
			t.Errorf("%s: %q, %v; want %q", name, got, err, c.want)
		}
	}
}
