// Package loopback reserves free ports on 127.0.0.1 for tests and tools.
package loopback

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Ports are from 12000 to 31999, below those that the system assigns by itself. So no connection,
// and no listener on port 0, takes one before its node has started, or while that restarts.
const firstPort, lastPort = 12000, 31999

// reserved holds a UDP socket for each port that this process has handed out, by its address. The
// socket is a lock: another process that uses this package cannot bind the same UDP port, and picks
// another. The TCP port of that number stays free for the caller.
var reserved sync.Map

// Ports reserves n consecutive free ports until the process ends, and returns the first.
func Ports(n int) (first int, err error) {
	for range 1000 {
		first = firstPort + rand.IntN(lastPort-firstPort-n)
		if err = reserve(first, n); err == nil {
			return first, nil
		}
	}
	return 0, fmt.Errorf("find %d free ports in a row: %w", n, err)
}

// reserve reserves n ports from port on, or none.
func reserve(port, n int) error {
	if n == 0 {
		return nil
	}
	socket, err := net.ListenPacket("udp", addr(port))
	if err != nil {
		return err
	}
	reserved.Store(addr(port), socket)
	// The TCP port is free if it refuses a connection. A trial listener would be a worse test: a child
	// process that is forked meanwhile inherits it, and keeps the port busy until its exec.
	c, err := net.DialTimeout("tcp", addr(port), 10*time.Second)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		err = reserve(port+1, n-1)
	case err == nil:
		err = errors.Join(fmt.Errorf("port %d is in use", port), c.Close())
	}
	if err != nil {
		release(addr(port))
	}
	return err
}

func release(addr string) {
	if socket, ok := reserved.LoadAndDelete(addr); ok {
		_ = socket.(net.PacketConn).Close() // nothing was sent on it
	}
}

func addr(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// Free reserves n free ports, and returns their addresses.
func Free(n int) (addrs []string, err error) {
	first, err := Ports(n)
	for i := 0; i < n && err == nil; i++ {
		addrs = append(addrs, addr(first+i))
	}
	return addrs, err
}

// FreeFor is Free for a test, which fails if there are none. It releases the ports when it ends.
func FreeFor(t testing.TB, n int) []string {
	t.Helper()
	addrs, err := Free(n)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, a := range addrs {
			release(a)
		}
	})
	return addrs
}

// Refusing returns an address that refuses connections until the test ends. It is the local end of
// a connection, so no program can listen there meanwhile.
func Refusing(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	// Unless the port is bound, Linux may give it to a caller of this address too, which then connects to itself.
	bound := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
	c, err := bound.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c.LocalAddr().String()
}
