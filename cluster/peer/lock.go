//go:build !wasip1

package peer

import (
	"os"
	"syscall"
)

// flock locks f. The error is EAGAIN if another process has locked it.
func flock(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) }
