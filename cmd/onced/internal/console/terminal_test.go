package console

import (
	"os/exec"
	"testing"
)

func TestThePathToPasteIsOneWord(t *testing.T) {
	for _, path := range []string{"/var/lib/onced", "dossier d'été", "", "a$HOME`b`", `"q"\`, "~/x"} {
		out, err := exec.Command("sh", "-c", "printf %s "+ShellQuoted(path)).Output()
		if err != nil || string(out) != path {
			t.Errorf("%q is written %s, which is %q: %v", path, ShellQuoted(path), out, err)
		}
	}
}
