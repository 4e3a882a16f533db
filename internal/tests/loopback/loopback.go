// Package loopback has addresses on this machine for tests and tools.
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

// reserved holds a UDP socket for each port that this process has handed out. It does not disturb
// TCP, and shows other processes that the port is taken, until this one ends.
var reserved struct {
	sync.Mutex
	sockets []net.PacketConn
}

// Ports reserves n consecutive free ports, and returns the first.
func Ports(n int) (first int, err error) {
	for range 1000 {
		first, err = firstPort+rand.IntN(lastPort-firstPort-n), nil
		for port := first; port < first+n && err == nil; port++ {
			err = reserve(port)
		}
		if err == nil {
			return first, nil
		}
	}
	return 0, fmt.Errorf("find %d free ports in a row: %w", n, err)
}

func reserve(port int) error {
	socket, err := net.ListenPacket("udp", addr(port))
	if err != nil {
		return err
	}
	reserved.Lock()
	reserved.sockets = append(reserved.sockets, socket)
	reserved.Unlock()
	// Dial, and do not listen: a process that is being forked would keep a listener open for a moment.
	c, err := net.DialTimeout("tcp", addr(port), 10*time.Second)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return nil
	}
	if err == nil {
		_ = c.Close()
	}
	return fmt.Errorf("port %d is in use", port)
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

// FreeFor is Free for a test, which ends if there are none.
func FreeFor(t testing.TB, n int) []string {
	t.Helper()
	addrs, err := Free(n)
	if err != nil {
		t.Fatal(err)
	}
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
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c.LocalAddr().String()
}
