// Package needs skips a test that cannot run on this machine, and says why. So go test passes for a
// user who is not root and has only Go. With CI=true the test fails instead, since a skipped test
// would hide a fault there.
package needs

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"testing"
)

// Unmet ends a test for which something is missing. The text says what, and how to get it.
func Unmet(t testing.TB, format string, args ...any) {
	t.Helper()
	why := fmt.Sprintf(format, args...)
	if ci := os.Getenv("CI"); ci != "" && ci != "false" { // as in scripts/test
		t.Fatalf("%s (with CI=%s, no test is skipped for that)", why, ci)
	}
	t.Skip(why)
}

// Program returns the path of a program, or ends the test. from is the Debian package that has it.
func Program(t testing.TB, name, from string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		Unmet(t, "this test needs %s, which is not installed (Debian's package: %s)", name, from)
	}
	return path
}

// Node ends the test unless Node.js 26 or newer is installed, with npm.
func Node(t testing.TB) {
	t.Helper()
	_, noNpm := exec.LookPath("npm")
	if noNpm != nil || exec.Command("node", "-e", "process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)").Run() != nil {
		Unmet(t, "this test needs Node.js 26 or newer, with npm: install it from https://nodejs.org")
	}
}

// Root ends the test unless it runs as root. purpose continues "this test needs root to".
func Root(t testing.TB, purpose string) {
	t.Helper()
	if !isRoot() {
		Unmet(t, "this test needs root to %s", purpose)
	}
}

// Networks ends the test unless it can use package netns.
func Networks(t testing.TB) {
	t.Helper()
	Root(t, "make network namespaces")
	Program(t, "ip", "iproute2")
	Program(t, "iptables-restore", "iptables")
}

// isRoot reports whether this process is root and may mount disks and make namespaces. Root in an
// ordinary container may not.
func isRoot() bool {
	const capSysAdmin = 1 << 21
	status, _ := os.ReadFile("/proc/self/status") // only Linux has it, and only Linux has namespaces
	found := regexp.MustCompile(`(?m)^CapEff:\s*(\w+)`).FindSubmatch(status)
	if os.Geteuid() != 0 || found == nil {
		return false
	}
	capabilities, err := strconv.ParseUint(string(found[1]), 16, 64)
	return err == nil && capabilities&capSysAdmin != 0
}
