package released

import (
	"os/exec"
	"strings"
	"testing"
)

func TestReleasesAreBuilt(t *testing.T) {
	Need(t)
	// The binary of 0.4.0 still reports the number of the release before it.
	for release, version := range map[Release]string{V010: "0.1.0", V020: "0.2.0", V030: "0.3.0", V040: "0.3.0", V050: "0.5.0", V060: "0.6.0", V070: "0.7.0", V080: "0.8.0", V090: "0.9.0", V0100: "0.10.0", V0110: "0.11.0", V0120: "0.12.0", V0130: "0.13.0"} {
		path, err := release.Build("./cmd/onced")
		if err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(path, "version").CombinedOutput()
		if err != nil || !strings.Contains(string(out), version) {
			t.Errorf("the version of %s is %s, %v", version, out, err)
		}
	}
}
