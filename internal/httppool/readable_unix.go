//go:build unix

package httppool

import (
	"errors"
	"net"
	"syscall"
)

// isReadable reports whether a read would return at once: with data, the end of the connection, or
// an error. If an idle connection is readable, the server has closed it, and no request should be
// sent over it. isReadable consumes nothing, and another goroutine may be reading at the same time.
func isReadable(conn net.Conn) bool {
	c, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	readable := false
	// Not raw.Read: it would wait for a goroutine that is reading. Recvfrom returns at once.
	err = raw.Control(func(fd uintptr) {
		_, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK)
		readable = !errors.Is(err, syscall.EAGAIN)
	})
	return readable || err != nil
}
