package fault

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
)

// Installed returns an error if a program is missing that these kinds of faults need on
// nodes with hosts and disks of their own. No kinds means all.
func Installed(kinds []string) error {
	programs := []Program{{"ip", "iproute2"}, {"mkfs.ext4", "e2fsprogs"}}
	if anyNeeds(kinds, func(k kind) bool { return k.hosts }) || slices.Contains(kinds, "damaged-voter") { // it adds partitions
		programs = append(programs, Program{"iptables-restore", "iptables"})
	}
	if anyNeeds(kinds, func(k kind) bool { return k.strace }) {
		programs = append(programs, Program{"strace", "strace"})
	}
	return Find(programs, "use --loopback, which has fewer kinds of faults")
}

// Program is a program that must be installed.
type Program struct{ Name, Package string } // Package is Debian's, if that is recent enough

// Find returns an error if a program is missing. It names the missing programs, their packages,
// and what can be done instead.
func Find(programs []Program, instead string) error {
	var missing, packages []string
	for _, p := range programs {
		if _, err := exec.LookPath(p.Name); err != nil {
			missing = append(missing, p.Name)
			if p.Package != "" {
				packages = append(packages, p.Package)
			}
		}
	}
	if len(missing) == 0 {
		return nil
	}
	how := ""
	if len(packages) > 0 {
		how = " (apt-get install " + strings.Join(packages, " ") + ")"
	}
	return fmt.Errorf("not installed: %s. Install them%s, or %s", strings.Join(missing, ", "), how, instead)
}
