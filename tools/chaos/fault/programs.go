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
	type program struct{ name, debianPackage string }
	programs := []program{{"ip", "iproute2"}, {"mkfs.ext4", "e2fsprogs"}}
	if anyNeeds(kinds, func(k kind) bool { return k.hosts }) || slices.Contains(kinds, "damaged-voter") { // it adds partitions
		programs = append(programs, program{"iptables-restore", "iptables"})
	}
	if anyNeeds(kinds, func(k kind) bool { return k.strace }) {
		programs = append(programs, program{"strace", "strace"})
	}
	var missing, packages []string
	for _, p := range programs {
		if _, err := exec.LookPath(p.name); err != nil {
			missing, packages = append(missing, p.name), append(packages, p.debianPackage)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return fmt.Errorf("not installed: %s. Install them (apt-get install %s), or use --loopback, which has fewer kinds of faults",
		strings.Join(missing, ", "), strings.Join(packages, " "))
}
