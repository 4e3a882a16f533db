package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// evict removes a file from the kernel's cache.
func evict(f *os.File) error { return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }
