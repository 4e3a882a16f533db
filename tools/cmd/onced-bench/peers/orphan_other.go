//go:build !linux

package peers

import "syscall"

// stopWithParent does nothing: only Linux can end a child process when its parent dies.
func stopWithParent(child *syscall.SysProcAttr, _ syscall.Signal) *syscall.SysProcAttr { return child }
