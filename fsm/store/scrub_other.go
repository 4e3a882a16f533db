//go:build !linux && !wasip1

package store

// bypassPageCache has an effect only on Linux.
func bypassPageCache(uintptr) {}
