package shell

import (
	"os/exec"
	"testing"
)

func TestThePathToPasteIsOneWord(t *testing.T) {
	for _, path := range []string{"/var/lib/onced", "dossier d'été", "", "a$HOME`b`", `"q"\`, "~/x"} {
		out, err := exec.Command("sh", "-c", "printf %s "+Quoted(path)).Output()
		if err != nil || string(out) != path {
			t.Errorf("%q is written %s, which is %q: %v", path, Quoted(path), out, err)
		}
	}
}
