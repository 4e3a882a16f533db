package datadir

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

// The test runs itself again under strace, which makes statfs report 1 GiB free in the way of virtiofs.
func TestFreeDiskSpaceAgreesWithDf(t *testing.T) {
	// Not parallel: a forked process would briefly hold the file locks of the nodes that other tests open.
	if os.Getenv("UNDER_STRACE") != "" {
		fmt.Printf("%d bytes are free\n", *Path(".").DiskFree())
		return
	}
	virtiofs, err := binary.Append(nil, binary.NativeEndian, syscall.Statfs_t{Bsize: 1 << 20, Frsize: 4 << 10, Blocks: 1 << 24, Bfree: 1 << 19, Bavail: 1 << 18})
	if err != nil {
		t.Fatal(err)
	}
	run := func(command ...string) (string, error) {
		flags := []string{"-f", "-qq", "-o", os.DevNull, "-E", "UNDER_STRACE=1", "-e", "trace=statfs", "-e", fmt.Sprintf("inject=statfs:poke_exit=@arg2=%x", virtiofs)}
		out, err := exec.CommandContext(t.Context(), "strace", append(flags, command...)...).CombinedOutput()
		return string(out), err
	}
	if out, err := run("df", "-B1", "--output=avail", "."); !strings.Contains(out, "1073741824") {
		needs.Unmet(t, "this test needs strace to change the result of statfs: %v: %s", err, out)
	}
	if out, err := run(os.Args[0], "-test.run=^"+t.Name()+"$"); err != nil || !strings.Contains(out, "1073741824 bytes are free") {
		t.Errorf("df shows 1 GiB, but %s (%v)", out, err)
	}
}
