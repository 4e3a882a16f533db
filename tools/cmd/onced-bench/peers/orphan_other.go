//go:build !linux

package peers

import "syscall"

// endsWithUs does nothing: only Linux can end a child process when its parent dies.
func endsWithUs(child *syscall.SysProcAttr, _ syscall.Signal) *syscall.SysProcAttr { return child }
