package netns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
)

// HangUp is a port that accepts connections and closes them at once, like a TCP proxy whose server
// is down.
type HangUp struct {
	host     *Host
	listener net.Listener
	rules    string // for iptables-restore. change replaces %[1]s by -I (insert) or -D (delete)
	closed   atomic.Int64
}

// HangUpOn takes over the new connections to a port of the host. With existing, it also resets
// those that are open. The host's own connections to others are not affected.
func (h *Host) HangUpOn(ctx context.Context, port int, existing bool) (*HangUp, error) {
	l, err := h.Listen(ctx, 0)
	if err != nil {
		return nil, err
	}
	u := &HangUp{host: h, listener: l}
	// The first rule redirects each new connection to l. The second responds to all packets for the port
	// with a reset. It hits only the connections that were open before, as new ones have l's port by then.
	u.rules = fmt.Sprintf("*nat\n%%[1]s PREROUTING -p tcp --syn --dport %d -j REDIRECT --to-ports %d\nCOMMIT\n", port, l.Addr().(*net.TCPAddr).Port)
	if existing {
		u.rules += fmt.Sprintf("*filter\n%%[1]s INPUT -p tcp --dport %d -j REJECT --reject-with tcp-reset\nCOMMIT\n", port)
	}
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // Heal has closed it
			}
			u.closed.Add(1)
			conn.Close()
		}
	}()
	if err := u.change(ctx, "-I"); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return u, nil
}

func (u *HangUp) change(ctx context.Context, how string) error {
	_, err := u.host.run(ctx, fmt.Sprintf(u.rules, how), "iptables-restore", "--noflush")
	return err
}

// Heal gives the port back, and returns how many connections were closed.
func (u *HangUp) Heal(ctx context.Context) (closed int64, err error) {
	err = errors.Join(u.change(ctx, "-D"), u.listener.Close())
	return u.closed.Load(), err
}

// ListenUDP listens inside the host, even at an address that the host does not have. For that it
// adds the address to the host's loopback device.
func (h *Host) ListenUDP(ctx context.Context, at netip.AddrPort) (conn *net.UDPConn, err error) {
	if !at.Addr().IsLoopback() {
		if err := h.ip(ctx, fmt.Sprintf("addr replace %s dev lo", at.Addr())); err != nil {
			return nil, err
		}
	}
	err = h.space.do(func() error {
		conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		return err
	})
	return conn, err
}
