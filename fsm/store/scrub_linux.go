package store

import "golang.org/x/sys/unix"

// bypassPageCache makes reads of fd go to the disk, if the file system can do that. A store that fits in
// memory would otherwise be checked only there. The cached pages stay, and go on serving requests.
func bypassPageCache(fd uintptr) { _, _ = unix.FcntlInt(fd, unix.F_SETFL, unix.O_DIRECT) }
