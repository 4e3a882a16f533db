package netns

import (
	"os"

	"golang.org/x/sys/unix"
)

// unshare moves this thread to a new network namespace.
func unshare() error { return unix.Unshare(unix.CLONE_NEWNET) }

// enter moves this thread to an existing one.
func enter(namespace *os.File) error { return unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET) }
