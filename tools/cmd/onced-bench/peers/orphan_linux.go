package peers

import "syscall"

// stopWithParent makes the kernel send a child process the signal stop if this process dies.
func stopWithParent(child *syscall.SysProcAttr, stop syscall.Signal) *syscall.SysProcAttr {
	child.Pdeathsig = stop
	return child
}
