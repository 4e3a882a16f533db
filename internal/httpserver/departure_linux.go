package httpserver

import (
	"net"

	"golang.org/x/sys/unix"
)

func stateOf(c *net.TCPConn) (state tcpState) {
	control(c, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			reset := info.State == unix.BPF_TCP_CLOSE
			state = tcpState{closed: reset || info.State == unix.BPF_TCP_CLOSE_WAIT, reset: reset, unacked: info.Unacked > 0}
		}
	})
	return state
}

// firstByte returns the first byte that has arrived, or 0, and leaves it unread.
func firstByte(c *net.TCPConn) byte {
	var first [1]byte
	control(c, func(fd int) { _, _, _ = unix.Recvfrom(fd, first[:], unix.MSG_PEEK|unix.MSG_DONTWAIT) })
	return first[0]
}

// control calls f with the socket of c, unless c is nil or closed.
func control(c *net.TCPConn, f func(fd int)) {
	if c == nil {
		return
	}
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { f(int(fd)) })
	}
}
