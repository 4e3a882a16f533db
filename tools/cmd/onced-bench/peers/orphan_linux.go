package peers

import "syscall"

// endsWithUs makes the kernel send a child process the signal stop if this process dies.
func endsWithUs(child *syscall.SysProcAttr, stop syscall.Signal) *syscall.SysProcAttr {
	child.Pdeathsig = stop
	return child
}
