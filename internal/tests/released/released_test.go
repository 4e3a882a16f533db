package released

import (
	"os/exec"
	"strings"
	"testing"
)

func TestReleasesAreBuilt(t *testing.T) {
	Need(t)
	for _, release := range All {
		t.Run(release.Version, func(t *testing.T) {
			path, err := release.Build("./cmd/onced")
			if err != nil {
				t.Fatal(err)
			}
			want := release.Version
			if release == V040 { // its binary still reports the number of the release before it
				want = V030.Version
			}
			out, err := exec.Command(path, "version").CombinedOutput()
			if err != nil || !strings.Contains(string(out), want) {
				t.Errorf("its version is %s, %v", out, err)
			}
		})
	}
}
